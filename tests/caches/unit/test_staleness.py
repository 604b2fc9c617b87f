"""Staleness measurement counts a violation only if it exceeds the clock error."""

from coordination.caches.core.staleness_measurement import (
    CLOCK_DRIFT,
    ClockOffset,
    StalenessTracker,
)
from coordination.caches.core.types import LocalCopy

AHEAD_US = 5_000_000_000
"""How far the Redis clock is ahead of the process's clock."""


def copy(*, number: int = 1, read_at: float) -> LocalCopy:
    local_copy = LocalCopy("v", None, size=1, shard=0, number=number, at_us=0, since=0, expires=9e9)
    local_copy.read_at = read_at
    return local_copy


def store_us(at: float) -> int:
    return AHEAD_US + round(at * 1e6)


def probe(
    staleness: StalenessTracker, sent_at: float, *, took: float = 0.001, set_by_us: int = 0
) -> None:
    """Record a probe that Redis answered halfway through its round trip."""
    at_us = store_us(sent_at + took / 2) + set_by_us
    staleness.record_probe(sent_at=sent_at, received_at=sent_at + took, at_us=at_us)


def test_each_probe_narrows_the_clock_offset() -> None:
    wide = ClockOffset.from_probe(store_us(10.05), 10.0, 10.1)
    narrow = wide.narrowed(ClockOffset.from_probe(store_us(10.2005), 10.2, 10.201))
    assert wide.min_us <= AHEAD_US <= wide.max_us
    assert narrow.min_us <= AHEAD_US <= narrow.max_us
    assert (wide.error_us, narrow.error_us) == (50_000, 500)
    later = narrow.narrowed(ClockOffset.from_probe(store_us(110.25), 110.2, 110.3))
    assert later.error_us == round(500 + 100.099 * CLOCK_DRIFT * 1e6)


def test_staleness_is_the_time_from_the_change_to_the_read() -> None:
    staleness = StalenessTracker()
    probe(staleness, 10.0)
    staleness.record_outdated(b"k", copy(read_at=10.050), 2, store_us(10.030))
    staleness.record_outdated(b"k", copy(read_at=10.020), 2, store_us(10.030))
    assert staleness.stale == 0, "nothing is judged before the next echo"
    probe(staleness, 10.1)
    assert (staleness.stale, staleness.violation_count) == (1, 0)
    assert abs(staleness.max_stale_us - 20_000) <= staleness.max_stale_error_us <= 600
    staleness.reset_max()
    assert staleness.max_stale_us == 0


def test_same_version_does_not_outdate_a_copy() -> None:
    staleness = StalenessTracker()
    probe(staleness, 10.0)
    staleness.record_outdated(b"k", copy(number=7, read_at=10.05), 7, store_us(3.0))
    probe(staleness, 10.1)
    assert staleness.stale == 0


def test_read_past_its_bound_records_evidence() -> None:
    staleness = StalenessTracker()
    probe(staleness, 10.0)
    probe(staleness, 11.0)
    # Written at 10.5, so the probe at 11.0 confirmed a copy that was already outdated.
    staleness.record_outdated(
        b"rates", copy(number=7, read_at=11.1), 9, store_us(10.5), by_comparison=True
    )
    probe(staleness, 11.2)
    (witness,) = staleness.violations
    assert (witness.number, witness.key, witness.read, witness.newest) == (1, "rates", 7, 9)
    assert witness.asked
    assert witness.bound_us == 100_000
    late_us = witness.read_at_us - witness.written_at_us
    assert abs(late_us - 600_000) <= witness.error_us


def test_staleness_within_the_clock_error_is_no_violation() -> None:
    staleness = StalenessTracker()
    probe(staleness, 10.0, took=0.2)
    # The estimate is 50 ms before the probe was sent, but within the error it may be after.
    staleness.record_outdated(b"k", copy(read_at=10.3), 2, store_us(9.95))
    probe(staleness, 10.4, took=0.2)
    assert (staleness.stale, staleness.violation_count) == (1, 0)


def test_reads_are_not_checked_across_a_redis_clock_adjustment() -> None:
    staleness = StalenessTracker()
    probe(staleness, 10.0)
    staleness.record_outdated(b"k", copy(read_at=10.1), 2, store_us(10.1) - 3_000_000)
    probe(staleness, 10.2, set_by_us=-3_000_000)
    assert (staleness.stale, staleness.violation_count) == (0, 0)
    staleness.record_outdated(b"k", copy(read_at=10.25), 3, store_us(10.24) - 3_000_000)
    probe(staleness, 10.3, set_by_us=-3_000_000)
    assert (staleness.stale, staleness.violation_count) == (1, 0)


def test_bound_of_a_read_depends_on_its_time() -> None:
    staleness = StalenessTracker()
    assert staleness.bound_at(5) is None
    for second in range(600):
        probe(staleness, float(second), took=0.5)
    assert staleness.bound_at(599.6) == 599.6 - 599
    assert staleness.bound_at(599.4) == 599.4 - 598
    assert staleness.bound_at(1) is None, "long ago"
