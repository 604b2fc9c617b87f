"""The prefetch follows the speed of the handlers."""

import pytest

from coordination.queues.core.prefetch_rules import (
    ACK_BYTES_MAX,
    BRIEF_CREDIT,
    SHARED_ACK_S,
    HandlerTimings,
    ack_batches,
    batch_size,
    has_collapsed,
    next_credit,
    next_prefetch,
    prefetch_limit,
    shared_ack_wait_s,
)
from coordination.queues.core.types import Declaration

KIB = 1024


def timings(each_s: float, *, threads: int = 1) -> HandlerTimings:
    """Return the timings of ten rounds, in which all threads finish a call together."""
    result = HandlerTimings()
    for gap_s in [3600.0, *[0.0] * (threads - 1)] * 10:
        result = result.with_call(each_s, since_previous_s=gap_s)
    return result


def test_prefetch_doubles_up_to_the_limit_while_handlers_are_fast() -> None:
    sizes = [0]
    for _ in range(8):
        sizes.append(next_prefetch(sizes[-1], timings(0), limit=64))
    assert sizes == [0, 1, 2, 4, 8, 16, 32, 64, 64]


@pytest.mark.parametrize(
    ("each_s", "expected"), [(0.0001, 64), (0.002, 12), (0.02, 1), (0.026, 0), (3600, 0)]
)
def test_prefetch_shrinks_at_once_to_what_is_handled_soon(each_s: float, expected: int) -> None:
    assert next_prefetch(64, timings(each_s), limit=64) == expected


@pytest.mark.parametrize("threads", [1, 4, 16])
def test_waiting_for_the_gil_does_not_shrink_the_prefetch(threads: int) -> None:
    assert next_prefetch(64, timings(0.0006 * threads, threads=threads), limit=64) == 41


def test_slow_handlers_get_no_prefetch_however_many_threads_run_them() -> None:
    assert next_prefetch(64, timings(0.026, threads=100), limit=64) == 0


def test_only_fast_handlers_wait_to_share_an_ack() -> None:
    waits = [shared_ack_wait_s(each) for each in (timings(0.001), timings(0.01), HandlerTimings())]
    assert waits == [SHARED_ACK_S, 0, 0]


@pytest.mark.parametrize(("previous", "limit", "expected"), [(0, 64, 0), (8, 64, 8), (8, 0, 0)])
def test_prefetch_does_not_grow_without_a_measurement(
    previous: int, limit: int, expected: int
) -> None:
    assert next_prefetch(previous, HandlerTimings(), limit=limit) == expected


@pytest.mark.parametrize(
    ("max_attempts", "dead_letter", "body_bytes_max", "expected"),
    [
        (2, "a.dlq", KIB, 64),
        (2, "a.dlq", 256 * KIB, 64),
        (2, "a.dlq", 4096 * KIB, 4),
        (1, "a.dlq", KIB, 0),
        (1, None, KIB, 64),
    ],
)
def test_limit_keeps_last_attempts_and_large_replies_out_of_batches(
    max_attempts: int, dead_letter: str | None, body_bytes_max: int, expected: int
) -> None:
    declared = Declaration(
        name="a",
        visibility_ms=30_000,
        max_attempts=max_attempts,
        dead_letter=dead_letter,
        max_length=None,
    )
    assert prefetch_limit(declared, body_bytes_max=body_bytes_max) == expected


@pytest.mark.parametrize(
    ("idle", "prefetch", "expected"), [(3, 0, 3), (3, 8, 11), (4, 64, 64), (1000, 64, 1000)]
)
def test_batch_has_a_message_for_every_idle_thread(idle: int, prefetch: int, expected: int) -> None:
    assert batch_size(idle_threads=idle, prefetch=prefetch) == expected


@pytest.mark.parametrize(
    ("prefetch", "peak", "expected"), [(0, 1, False), (32, 64, False), (8, 64, True), (0, 8, True)]
)
def test_only_a_large_drop_is_a_collapse(prefetch: int, peak: int, expected: bool) -> None:
    assert has_collapsed(prefetch, peak=peak) is expected


def test_acks_are_split_by_their_count_and_by_the_size_of_their_data():
    half = ACK_BYTES_MAX // 2
    sizes = [half, half, 1, 3 * half, 0]

    assert list(ack_batches(sizes, int)) == [[half, half], [1], [3 * half], [0]]
    assert list(map(len, ack_batches([0] * 1_001, int))) == [1_000, 1]


def test_handlers_count_as_brief_through_a_stall_but_not_if_half_of_them_wait():
    def credit_after(*batches):
        credit = 3 * BRIEF_CREDIT
        for calls, each_s in batches:
            credit = next_credit(credit, HandlerTimings(calls, calls * each_s))
        return credit

    assert credit_after(*[(64, 0.001)] * 3, *[(4, 0.5)] * 4) >= BRIEF_CREDIT
    assert credit_after(*[(1, 0.001), (1, 0.3)] * 4) < BRIEF_CREDIT
    assert credit_after(*[(64, 0.001)] * 1_000, *[(4, 0.5)] * 8) == 0
