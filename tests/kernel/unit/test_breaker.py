"""Explores the circuit breaker's states in coarse time steps, and checks its invariants in each."""

from collections import deque
from collections.abc import Iterator
from dataclasses import replace
from functools import cache

import pytest

from coordination.kernel.circuit_breaker import (
    FAILURES_MAX,
    PAUSE_BASE_MS,
    PAUSE_CAP_MS,
    PROBE_MS,
    Breaker,
    BreakerEvent,
    BreakerState,
    step,
)

Timed = tuple[Breaker, int]
"""A breaker and the time since its `until_ms`, which is negative if that is in the future."""
WAITS_MS = (0, 1, PAUSE_BASE_MS // 2, PAUSE_BASE_MS, PROBE_MS, PAUSE_CAP_MS)
IDLE_STEP_MS = PAUSE_BASE_MS // 2
PAUSES_MAX = 8


def after_events(
    breaker: Breaker, *events: BreakerEvent, now_ms: int = 0, uniform: float = 0.5
) -> Breaker:
    for event in events:
        breaker, _ = step(breaker, event, now_ms=now_ms, uniform=uniform)
    return breaker


def is_allowed(breaker: Breaker, now_ms: int) -> bool:
    return step(breaker, BreakerEvent.REQUESTED, now_ms=now_ms, uniform=0)[1]


OPEN = after_events(Breaker(), *[BreakerEvent.FAILED] * FAILURES_MAX)


def normalized(breaker: Breaker, now_ms: int) -> Breaker:
    """Shift the breaker's clock so that now is 0, which makes equivalent states equal."""
    if breaker.state is BreakerState.CLOSED:
        return replace(breaker, since_ms=0, until_ms=0)
    until = max(breaker.until_ms - now_ms, 0)
    return replace(breaker, since_ms=0, until_ms=until, pauses=min(breaker.pauses, PAUSES_MAX))


def successors(breaker: Breaker) -> Iterator[Breaker]:
    """Yield the possible next states: after some idle time, or after an event."""
    if breaker.until_ms:
        yield normalized(breaker, IDLE_STEP_MS)
        yield normalized(breaker, breaker.until_ms - 1)  # the last millisecond of the pause
    for event in BreakerEvent:
        for uniform in (0.0, 0.999) if event is BreakerEvent.FAILED else (0.0,):
            after, _ = step(breaker, event, now_ms=0, uniform=uniform)
            if after is not breaker:
                yield normalized(after, 0)


@cache
def states() -> tuple[Breaker, ...]:
    """Return all reachable states. Computed lazily, because every test process imports this
    file.
    """
    seen, waiting = {Breaker()}, deque([Breaker()])
    while waiting:
        for successor in successors(waiting.popleft()):
            if successor not in seen:
                seen.add(successor)
                waiting.append(successor)
    return tuple(seen)


def test_all_three_states_are_reached() -> None:
    assert {breaker.state for breaker in states()} == set(BreakerState)
    print(f"{len(states())} states of the breaker")


@pytest.mark.parametrize("wait_ms", WAITS_MS)
def test_no_call_is_allowed_during_the_pause(wait_ms: int) -> None:
    for breaker in states():
        waits = breaker.state is not BreakerState.CLOSED and wait_ms < breaker.until_ms
        assert is_allowed(breaker, wait_ms) is not waits


def test_only_one_probe_is_allowed_until_it_expires() -> None:
    for breaker in states():
        if breaker.state is BreakerState.CLOSED:
            continue
        probing, passes = step(breaker, BreakerEvent.REQUESTED, now_ms=breaker.until_ms, uniform=0)
        assert passes
        assert not is_allowed(probing, breaker.until_ms + PROBE_MS - 1)
        assert is_allowed(probing, breaker.until_ms + PROBE_MS)


def test_success_closes_the_breaker_in_any_state() -> None:
    for breaker in states():
        assert after_events(breaker, BreakerEvent.SUCCEEDED) == Breaker()


def test_call_is_allowed_after_the_longest_pause() -> None:
    for breaker in states():
        assert is_allowed(breaker, max(PAUSE_CAP_MS, PROBE_MS))


def test_skipped_probe_lets_the_next_caller_probe() -> None:
    for breaker in states():
        if breaker.state is BreakerState.PROBING:
            assert is_allowed(after_events(breaker, BreakerEvent.SKIPPED, now_ms=7), 7)
        else:
            assert after_events(breaker, BreakerEvent.SKIPPED) == breaker


def test_failures_of_attempts_from_before_it_opened_do_not_prolong_the_pause() -> None:
    for breaker in states():
        if breaker.state is BreakerState.OPEN:
            assert after_events(breaker, BreakerEvent.FAILED, now_ms=5) == breaker


def test_breaker_opens_after_consecutive_failures() -> None:
    few = after_events(Breaker(), *[BreakerEvent.FAILED] * (FAILURES_MAX - 1))
    again = after_events(few, BreakerEvent.SUCCEEDED, *[BreakerEvent.FAILED] * (FAILURES_MAX - 1))

    assert few.state is again.state is BreakerState.CLOSED
    assert after_events(again, BreakerEvent.FAILED).state is BreakerState.OPEN


def test_each_failed_probe_doubles_the_pause_up_to_the_cap() -> None:
    breaker, now_ms, pauses = OPEN, 0, []
    for _ in range(8):
        pauses.append(breaker.until_ms - now_ms)
        now_ms = breaker.until_ms
        breaker = after_events(
            breaker, BreakerEvent.REQUESTED, BreakerEvent.FAILED, now_ms=now_ms, uniform=0.999_999
        )

    assert pauses[:2] == [750, 2_000]
    assert pauses[-2:] == [PAUSE_CAP_MS, PAUSE_CAP_MS]
    assert breaker.since_ms == 0
