"""The speed goals. They are printed, never asserted."""

from bench.caches import case_names
from bench.caches.tables import CostTable
from bench.harness.report import Goal

INVALIDATION_MS_MAX = 5


def goals(
    reads: CostTable, writes: CostTable, invalidation: CostTable, flushed: CostTable
) -> list[Goal]:
    """Return the goals, with None for figures that could not be measured."""
    p99_ms = None
    if case_names.INVALIDATION in invalidation.series:
        p99_ms = invalidation.series[case_names.INVALIDATION].percentile_us(99) / 1000
    return [
        _at_most("read of a local copy x LocMemCache", 0.5, reads, case_names.CONCORD),
        _at_most("read of a frozen copy x LocMemCache", 0.1, reads, case_names.FROZEN),
        _at_most("set x one SET by redis-py", 1.1, writes, case_names.CONCORD),
        Goal("flush, rows x one upsert each", 20, flushed.speed(case_names.FLUSH)),
        Goal("invalidation latency, p99 ms", INVALIDATION_MS_MAX, p99_ms, at_most=True),
    ]


def _at_most(what: str, reach: float, table: CostTable, name: str) -> Goal:
    return Goal(what, reach, table.cost(name), at_most=True)
