"""The data of the history charts, which pages receive as the feed topic `history:<key>`.

The key is `<range> <group>`, optionally followed by a space and the key of a queue or cache. The
range is a name in `RANGES_S`, or `<from>-<to>` in milliseconds. The group is a kind of object such
as `locks`, `all` for every kind in use, or `markers` for only the incidents and operator actions
that are marked on the charts. The range `auto` is the last hour, without the time before its data.
"""

from __future__ import annotations

import re
import threading
from dataclasses import dataclass, replace
from typing import Any, Final

from coordination.base.observer.tables import Cursor
from coordination.health.charts.buckets import (
    BUCKET_S,
    MEASUREMENTS,
    RETENTION_S,
    TOTAL,
    Primitive,
    round_down,
)
from coordination.health.charts.records import HistoryBucket
from coordination.health.charts.sampler import TIME_CURSOR
from coordination.health.charts.series import SPAN_MAX_S, ChartGrid, choose_grid, compute_series
from coordination.runtime.clock import monotonic

from ..database import aggregate_each, count_of, query_timeout
from ..event_log.changes import current_digest, until_changed
from ..event_log.freshness import read_freshness
from ..format.timestamps import epoch_ms
from ..limits import SHARED_STATS_S, SLOW_REREAD_MS
from ..lists.conditions import time_at
from .markers import read_markers

AUTO: Final = "auto"
FITTED_POINTS_MIN: Final = 6
RANGES_S: Final = {
    AUTO: 3_600,
    "5m": 300,
    "1h": 3_600,
    "24h": 86_400,
    "7d": 7 * 86_400,
    "30d": 30 * 86_400,
}
GROUPS: Final = ("all", "markers", *Primitive)
REUSE_S: Final = 3.0
LONG_RANGE_REUSE_S: Final = 30.0
"""The seconds for which a web process caches a chart whose points are over ten seconds apart.

Charts with a point every ten seconds use `REUSE_S` instead.
"""
CACHED_MAX: Final = 100
CELERY_QUEUES_MAX: Final = 100

_Series = dict[str, dict[str, list[float | None]]]
_KEY: Final = re.compile(
    rf"(?:({'|'.join(RANGES_S)})|([0-9]{{1,13}})-([0-9]{{1,13}})) ({'|'.join(GROUPS)})"
    r"(?: (.+))?"
)


@dataclass(frozen=True, slots=True)
class ChartDocument:
    """A chart's data points, and its markers for incidents and operator actions.

    The properties `row` and `related` let the live feed treat a chart like a detail page.
    """

    content: dict[str, Any]

    @property
    def row(self) -> ChartDocument:
        """This object itself.

        The live feed expects the data of every detail page to have a `row`, and serves charts in
        the same way as detail pages.
        """
        return self

    @property
    def related(self) -> ChartDocument:
        """An empty `ChartDocument`, because `row` already has all of the chart's data.

        The live feed serves charts like detail pages, whose data must have a `related` attribute.
        """
        return ChartDocument({})

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return self.content

    to_detail_json = to_json


class ChartCache:
    """Caches chart data for all viewers in this process, whether they poll or use a WebSocket."""

    def __init__(self) -> None:
        self._documents: dict[str, tuple[float, ChartDocument]] = {}
        self._reading = threading.Lock()

    def read(self, key: str, now_ms: int) -> ChartDocument | None:
        """Return the cached chart data for `key`, reading it from the database if it has expired.

        `key` names a time range and a group of charts, such as `1h locks`. Return None if it is
        invalid.

        Raises:
            QueryTimeoutError: A query took too long.
        """
        if (cached := self._get(key)) is not None:
            return cached
        # Viewers of one chart share its query, but a slow query must not hold up other charts.
        has_lock = self._reading.acquire(timeout=SHARED_STATS_S)
        try:
            return self._get(key) or self._load(key, now_ms)
        finally:
            if has_lock:
                self._reading.release()

    def clear(self) -> None:
        """Discard all cached data."""
        self._documents = {}

    def _load(self, key: str, now_ms: int) -> ChartDocument | None:
        document = read_charts(key, now_ms)
        if document is not None:
            is_short = document.content["step_ms"] == BUCKET_S * 1000
            if len(self._documents) >= CACHED_MAX:
                self.clear()
            expires_at = monotonic() + (REUSE_S if is_short else LONG_RANGE_REUSE_S)
            self._documents[key] = expires_at, document
        return document

    def _get(self, key: str) -> ChartDocument | None:
        expires_at, document = self._documents.get(key, (0.0, None))
        return document if monotonic() < expires_at else None


CHARTS: Final = ChartCache()


@until_changed("history", period_ms=SLOW_REREAD_MS)
def read_charts(key: str, now_ms: int) -> ChartDocument | None:
    """Read the chart data for `key` from the database.

    `key` names a time range and a group of charts, such as `1h locks`. Return None if it is
    invalid.
    """
    match = _KEY.fullmatch(key)
    if match is None:
        return None
    name, from_ms, to_ms, group, object_key = match.groups(default="")
    now_s = now_ms // 1000
    # A moving range advances once a bucket, so that its data is not sent more often.
    end_s = round_down(now_s) + BUCKET_S if name else -(-int(to_ms) // 1000)
    start_s = end_s - RANGES_S[name] if name else int(from_ms) // 1000
    if not 0 < end_s - start_s <= SPAN_MAX_S:
        return None
    grid = choose_grid(start_s, end_s, now_s)
    state = current_digest()
    as_of_s = (state.freshness if state else read_freshness()).as_of_ms // 1000
    totals = HistoryBucket.objects.filter(key=TOTAL)
    candidates = list(Primitive) if group == "all" else []
    found = aggregate_each(
        sampled_s=("max(seq)", Cursor.objects.filter(name=TIME_CURSOR)),
        **{each.value: count_of(totals.filter(primitive=each.value), 1) for each in candidates},
    )
    primitives = [each for each in Primitive if each == group or found.get(each)]
    until_s = min(as_of_s, found["sampled_s"] or 0)
    with query_timeout() as using:
        series = _read_series(using, primitives, object_key, grid, until_s)
        if name == AUTO:
            grid, series = _fit_to_data(grid, series)
            start_s = grid.start_s
        has_celery = Primitive.CELERY in primitives and not object_key
        celery_queues = _read_celery_queues(using, grid) if has_celery else []
        markers = read_markers(using, start_s * 1000, end_s * 1000, group, object_key)
    times = {"from_ms": start_s, "to_ms": end_s, "first_ms": grid.start_s, "step_ms": grid.step_s}
    content = {name: seconds * 1000 for name, seconds in times.items()}
    return ChartDocument(content | {"series": series, "celery_queues": celery_queues} | markers)


def _fit_to_data(grid: ChartGrid, series: _Series) -> tuple[ChartGrid, _Series]:
    """Drop the points before the first value of any line. All charts keep one time axis."""
    lines = [line for group in series.values() for line in group.values()]
    has_value = [any(value is not None for value in point) for point in zip(*lines, strict=True)]
    if not any(has_value):
        return grid, series
    first = min(has_value.index(True), len(has_value) - FITTED_POINTS_MIN)
    fitted = {
        primitive: {name: line[first:] for name, line in group.items()}
        for primitive, group in series.items()
    }
    return replace(grid, start_s=grid.start_s + first * grid.step_s), fitted


def _read_celery_queues(using: str, grid: ChartGrid) -> list[str]:
    """Return the names of the Celery queues that were in use in the hours of a range."""
    length_s = max(RETENTION_S)
    first, last = (time_at(ms=at_s * 1000) for at_s in (grid.start_s - length_s, grid.end_s))
    hours = HistoryBucket.objects.using(using).filter(
        primitive=Primitive.CELERY.value, length_s=length_s, start__gt=first, start__lt=last
    )
    names = hours.exclude(key=TOTAL).order_by("key").values_list("key", flat=True).distinct()
    return list(names[:CELERY_QUEUES_MAX])


def _read_series(
    using: str, primitives: list[Primitive], key: str, grid: ChartGrid, until_s: int
) -> _Series:
    buckets = _read_buckets(using, primitives, key, grid)
    if key and Primitive.CELERY in primitives:
        # An idle Celery queue has no row. The totals show when it would have had one.
        totals = _read_buckets(using, [Primitive.CELERY], TOTAL, grid)[Primitive.CELERY]
        buckets[Primitive.CELERY] += [(at_s, dict.fromkeys(values, 0)) for at_s, values in totals]
    return {
        each.value: compute_series(each, buckets[each], grid, complete_until_s=until_s)
        for each in primitives
    }


def _read_buckets(
    using: str, primitives: list[Primitive], key: str, grid: ChartGrid
) -> dict[str, list[tuple[int, dict[str, int]]]]:
    rows = HistoryBucket.objects.using(using).filter(
        primitive__in=[each.value for each in primitives],
        key=key,
        length_s=grid.bucket_s,
        start__gte=time_at(ms=grid.start_s * 1000),
        # The last point covers a whole step, even if the range ends before it does.
        start__lt=time_at(ms=(grid.end_s + grid.step_s) * 1000),
    )
    buckets: dict[str, list[tuple[int, dict[str, int]]]] = {each: [] for each in primitives}
    for primitive, start, *values in rows.values_list("primitive", "start", *MEASUREMENTS):
        measured = {name: n for name, n in zip(MEASUREMENTS, values, strict=True) if n is not None}
        buckets[primitive].append(((epoch_ms(start) or 0) // 1000, measured))
    return buckets
