"""The speed aims. They are printed, never asserted."""

from bench.harness.column_table import violations
from bench.harness.report import Goal, against
from bench.locks import case_names
from bench.locks.contention_stats import ratio
from bench.locks.tables import ContendedTable, IdleTable, UncontendedTable, WaitersTable


def goals(
    free: UncontendedTable, contended: ContendedTable, waiters: WaitersTable, idle: IdleTable
) -> list[Goal]:
    """Return the aims, with None for figures that could not be measured."""
    return [
        against(
            free,
            "free, Concord on Redis x redis-py Lock",
            0.95,
            case_names.CONCORD,
            case_names.REDIS_PY,
        ),
        Goal(
            "contended grants, Concord on PostgreSQL x django-pglock",
            0.7,
            _grants(contended, case_names.CONCORD_POSTGRESQL, case_names.PGLOCK),
        ),
        Goal(
            "contended grants, Concord on ZooKeeper x kazoo Lock",
            0.9,
            _grants(contended, case_names.CONCORD_ZOOKEEPER, case_names.KAZOO),
        ),
        *(
            Goal(f"cores for 1,000 idle waiters, {row['case']}", 0.05, row["cores"], at_most=True)
            for row in idle.rows()
        ),
        Goal("violations of Concord's", 0, violations(contended, waiters), at_most=True),
    ]


def _grants(contended: ContendedTable, name: str, other: str) -> float | None:
    """Return how many times as many grants a second the case makes as `other`."""
    series = contended.series
    if name not in series or other not in series:
        return None
    return ratio(series[name], series[other], lambda each: each.per_second)
