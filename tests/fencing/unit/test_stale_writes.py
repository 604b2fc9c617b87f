"""Stale write records are deduplicated and rate-limited."""

from coordination.locks.observe.stale_writes import (
    DEDUPLICATE_S,
    PAUSE_S,
    REMEMBERED_MAX,
    WRITES_PER_SECOND_MAX,
    StaleWrite,
    StaleWriteThrottle,
)


def write(number: int = 1, *, token: int = 5) -> StaleWrite:
    return StaleWrite(what=f"shop.Order {number}", token=token, newer=9)


def test_same_stale_write_is_recorded_once_a_minute() -> None:
    restraint = StaleWriteThrottle()
    assert restraint.allows(write(), 100.0)
    assert not restraint.allows(write(), 100.0 + DEDUPLICATE_S - 1)
    assert restraint.allows(write(), 100.0 + DEDUPLICATE_S)
    assert restraint.allows(write(token=6), 100.0 + DEDUPLICATE_S)


def test_a_loop_of_refused_writes_does_not_flood() -> None:
    restraint = StaleWriteThrottle()
    allowed = [restraint.allows(write(number), 100.0) for number in range(1_000)]
    assert sum(allowed) == WRITES_PER_SECOND_MAX
    assert restraint.allows(write(2_000), 101.0)


def test_throttle_memory_is_bounded() -> None:
    restraint = StaleWriteThrottle()
    for number in range(3 * REMEMBERED_MAX):
        restraint.allows(write(number), 100.0 + number)
    assert len(restraint._recorded_at) <= REMEMBERED_MAX


def test_recording_pauses_after_a_failure() -> None:
    restraint = StaleWriteThrottle()
    assert restraint.allows(write(), 100.0)
    restraint.failed(write(), 100.2)
    assert not restraint.allows(write(2), 100.2 + PAUSE_S - 1)
    assert restraint.allows(write(), 100.2 + PAUSE_S)
