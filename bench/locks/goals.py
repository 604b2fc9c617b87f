"""The speed goals. They are printed, never asserted."""

from collections.abc import Callable, Mapping

from bench.harness.chunks import Series
from bench.harness.column_table import violations
from bench.harness.report import Goal
from bench.locks import case_names
from bench.locks.contention_stats import Contest, median, ratio
from bench.locks.tables import ContendedTable, UncontendedTable, WaitersTable

OWNER_CHECKING = (
    case_names.REDIS_PY,
    case_names.REDIS_PY_1MS,
    case_names.REDIS_LOCK,
    case_names.SHERLOCK,
    case_names.DJANGO_REDIS,
    case_names.POTTERY,
    case_names.TOOZ_REDIS,
)


def goals(free: UncontendedTable, contended: ContendedTable, waiters: WaitersTable) -> list[Goal]:
    """Return the goals, with None for figures that could not be measured."""
    busy = contended.series
    return [
        Goal("free, Concord on Redis x EVALSHA pair", 1.1, free.speed(case_names.CONCORD)),
        Goal("free, with renew=False x EVALSHA pair", 1.1, free.speed(case_names.CONCORD_PAIR)),
        Goal(f"free, Concord on Redis x best peer: {_best(free)}", 1.0, _ahead(free)),
        Goal(
            "free, Concord on ZooKeeper x kazoo Lock",
            1.0,
            _faster(free.series, case_names.CONCORD_ZOOKEEPER, case_names.KAZOO),
        ),
        Goal(
            "contended, wait p99 : redis-py Lock's",
            0.25,
            _against(busy, case_names.REDIS_PY, lambda each: each.wait_ms(99)),
            at_most=True,
        ),
        Goal(
            "contended, hand-off p50 : python-redis-lock's",
            0.75,
            _against(busy, case_names.REDIS_LOCK, lambda each: each.hand_off_us(50)),
            at_most=True,
        ),
        Goal("contended, Jain on Redis", 0.98, _fairness(busy, case_names.CONCORD)),
        Goal("contended, Jain on PostgreSQL", 0.98, _fairness(busy, case_names.CONCORD_POSTGRESQL)),
        Goal("contended, Jain on ZooKeeper", 0.98, _fairness(busy, case_names.CONCORD_ZOOKEEPER)),
        Goal("contended, Jain on SQLite", 0.9, _fairness(busy, case_names.CONCORD_SQLITE)),
        Goal("violations of Concord's", 0, violations(contended, waiters), at_most=True),
    ]


def _best(free: UncontendedTable) -> str:
    known = [name for name in OWNER_CHECKING if name in free.series]
    return min(known, key=lambda name: free.series[name].per_operation_us, default="none")


def _ahead(free: UncontendedTable) -> float | None:
    """Return how many times faster Concord is than the fastest peer that checks the owner."""
    speeds = [_faster(free.series, case_names.CONCORD, peer) for peer in OWNER_CHECKING]
    return min((speed for speed in speeds if speed is not None), default=None)


def _faster(series: Mapping[str, Series], name: str, other: str) -> float | None:
    if name not in series or other not in series:
        return None
    return series[name].speed_against(series[other])


def _against(
    series: Mapping[str, Series], other: str, figure: Callable[[Contest], float]
) -> float | None:
    if case_names.CONCORD not in series or other not in series:
        return None
    return ratio(series[case_names.CONCORD], series[other], figure)


def _fairness(series: Mapping[str, Series], name: str) -> float | None:
    return median(series[name], lambda each: each.fairness) if name in series else None
