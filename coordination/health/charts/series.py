"""Turns measurements that are stored per time interval (bucket) into chart points. Does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from coordination.health.charts.buckets import (
    RETENTION_S,
    Measurements,
    Primitive,
    merge,
    round_down,
)

POINTS_MAX: Final = 360
SPAN_MAX_S: Final = max(RETENTION_S.values())
STEPS_S: Final = (10, 20, 30, 60, 120, 300, 600, 1_800, 3_600, 7_200, 10_800)
UNFINISHED_MIN_S: Final = 60
"""A chart point whose period is still in progress is shown only once it covers this long.

A value from a shorter time would be too noisy.
"""

_Formula = Callable[[Measurements, int], float | None]
"""Computes a chart point from its measurements and the number of seconds that they cover.

May raise KeyError or ZeroDivisionError.
"""


def _per_second(name: str) -> _Formula:
    return lambda values, seconds: values[name] / seconds


def _as_stored(name: str) -> _Formula:
    return lambda values, _: values[name]


def _longest_decision(values: Measurements, _: int) -> float | None:
    return values["decide_ms_max"] if values["committed"] + values["aborted"] else None


FORMULAS: Final[Mapping[Primitive, Mapping[str, _Formula]]] = {
    Primitive.TRANSACTIONS: {
        "committed": _per_second("committed"),
        "aborted": _per_second("aborted"),
        "decide_ms": lambda v, _: v["decide_ms"] / (v["committed"] + v["aborted"]),
        "decide_ms_max": _longest_decision,
        "in_doubt": _as_stored("in_doubt"),
    },
    Primitive.LOCKS: {
        "grants": _per_second("grants"),
        "waits": _per_second("waits"),
        "deadlocks": _as_stored("deadlocks"),
        "stale_writes": _as_stored("stale_writes"),
    },
    Primitive.COUNTERS: {"changes": _per_second("changes")},
    Primitive.QUEUES: {
        "published": lambda v, _: v["published"] / v["sampled_s"],
        "acked": lambda v, _: v["acked"] / v["sampled_s"],
        "backlog": _as_stored("backlog"),
        "dead": _as_stored("dead"),
    },
    Primitive.CACHES: {
        "hit_rate": lambda v, _: 100 * v["hits"] / (v["hits"] + v["fetched"]),
        "stale_ms": lambda v, _: v["stale_us"] / 1000,
    },
    Primitive.CELERY: {
        "backlog": _as_stored("backlog"),
        "wait_ms": lambda v, _: v["wait_ms"] / v["started"],
        "wait_ms_max": lambda v, _: v["wait_ms_max"] if v["started"] else None,
        "oldest_ms": _as_stored("oldest_ms"),
        "runs": _per_second("runs"),
        "failures": _per_second("failures"),
    },
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ChartGrid:
    """The time axis of a chart: one point every `step_s` seconds from `start_s` to `end_s`.

    The start and the end are Unix times.
    """

    start_s: int
    end_s: int
    step_s: int
    bucket_s: int
    """The seconds that each stored bucket of measurements covers. A point merges whole buckets."""


def choose_grid(start_s: int, end_s: int, now_s: int) -> ChartGrid:
    """Return the finest chart resolution for a period, which may span up to `SPAN_MAX_S`.

    The resolution is limited by `POINTS_MAX`, and by which bucket lengths are still retained for
    the start of the period.
    """
    kept = [each for each, kept_s in RETENTION_S.items() if start_s - each >= now_s - kept_s]
    shortest_s = max(min(kept, default=max(RETENTION_S)), (end_s - start_s) / POINTS_MAX)
    step_s = next(step for step in STEPS_S if step >= shortest_s)
    return ChartGrid(
        start_s=round_down(start_s, step_s),
        end_s=end_s,
        step_s=step_s,
        bucket_s=max(each for each in RETENTION_S if step_s % each == 0),
    )


def compute_series(
    primitive: Primitive,
    buckets: Iterable[tuple[int, Measurements]],
    grid: ChartGrid,
    *,
    complete_until_s: int,
) -> dict[str, list[float | None]]:
    """Return the chart lines of a primitive, such as locks or queues, by name.

    Each line has one value for each point of `grid`. None means that the value is unknown.

    Args:
        buckets: The start time and the measurements of each stored time interval.
        complete_until_s: The Unix time up to which the observer has recorded all measurements.
            Later values are unknown.
    """
    merged: dict[int, Measurements] = {}
    for start_s, values in buckets:
        point = round_down(start_s, grid.step_s)
        merged[point] = merge(merged.get(point, {}), values)
    series: dict[str, list[float | None]] = {name: [] for name in FORMULAS[primitive]}
    for point in range(grid.start_s, grid.end_s, grid.step_s):
        seconds = min(grid.step_s, complete_until_s - point)
        is_known = seconds >= min(grid.step_s, UNFINISHED_MIN_S)
        for name, formula in FORMULAS[primitive].items():
            series[name].append(_value(formula, merged.get(point, {}) if is_known else {}, seconds))
    return series


def _value(formula: _Formula, values: Measurements, seconds: int) -> float | None:
    try:
        value = formula(values, seconds)
    except KeyError, ZeroDivisionError:
        return None
    if value is None:
        return None
    # Significant digits keep one event in an hour from being rounded to zero.
    return round(value) if value == 0 or value >= 1_000 else float(f"{value:.4g}")
