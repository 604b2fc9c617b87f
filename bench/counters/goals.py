"""The aims of counters. They are printed, never asserted."""

from bench.counters.tables import ContendedTable, UncontendedTable
from bench.harness.column_table import violations
from bench.harness.report import Goal


def goals(free: UncontendedTable, contended: ContendedTable, op_id_bytes: float) -> list[Goal]:
    """Return the aims with their measured figures."""
    return [
        Goal("bytes of Redis memory per op id", 60, op_id_bytes, at_most=True),
        Goal("lost or duplicated by Concord", 0, violations(free, contended), at_most=True),
    ]
