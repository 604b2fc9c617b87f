"""Read the current data of a live dashboard view (a topic's snapshot) from the database.

Pages that poll over HTTP use this instead of a WebSocket. A snapshot has the same content as the
one that a socket receives. It depends on no earlier request, so any web process can serve any poll.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from coordination.runtime.clock import monotonic

from ..database import query_timeout
from ..event_log import queries as event_queries
from ..event_log.changes import until_changed
from ..format.timestamps import now_ms
from ..limits import (
    PAGE_ROWS,
    POLL_BACKOFF_FACTOR,
    POLL_PAUSE_MAX_S,
    SHARED_STATS_S,
    SLOW_REREAD_MS,
    VIEWS,
)
from ..lists.filters import RowFilter, parse_filter
from ..overview import navigation
from ..overview import queries as overview_queries
from ..transactions import queries as transaction_queries
from .list_counts import count_query, counted_filter
from .polled_stats import DOCUMENT_QUERIES
from .recent_events import read_recent_events
from .sources import EVENT_DRIVEN_QUERIES, GRAMMARS, LIST_QUERIES, POLLED_QUERIES


class SharedStatistic:
    """A query result that is cached briefly, for all HTTP polling requests of this process.

    There is no lock, so concurrent requests may each run the query when the result has expired.
    """

    def __init__(self, query: Callable[[int], Any], *, backoff_factor: int = 0) -> None:
        self._query, self._backoff_factor = query, backoff_factor
        self._value: Any = None
        self._due_at = 0.0

    def read(self, at_ms: int) -> Any:
        """Return the query's cached result, running the query again first if that result has
        expired.
        """
        started_at = monotonic()
        if started_at >= self._due_at:
            self._value = self._query(at_ms)
            backoff_s = min((monotonic() - started_at) * self._backoff_factor, POLL_PAUSE_MAX_S)
            self._due_at = started_at + max(SHARED_STATS_S, backoff_s)
        return self._value


NAVIGATION_COUNTS: Final = SharedStatistic(navigation.navigation_counts)
_OVERVIEW: Final = SharedStatistic(lambda now: overview_queries.read_overview(now).to_json())
_STATISTICS: Final = {
    name: SharedStatistic(query, backoff_factor=POLL_BACKOFF_FACTOR)
    for name, query in DOCUMENT_QUERIES.items()
}


def read_snapshot(topic: str, filter_text: str, as_of_ms: int) -> dict[str, Any]:
    """Return a feed topic's full current data, as sent to the browser in a `snap` message.

    Only list topics use `filter_text`. `as_of_ms` is the time up to which the observer's records
    are complete.

    Raises:
        FilterError: The filter is invalid.
        QueryTimeoutError: A query took too long.
    """
    if topic == "overview":
        return {"agg": _OVERVIEW.read(as_of_ms), "ev": _latest_events(), "gap": 0}
    if topic in DOCUMENT_QUERIES:
        return {"agg": _STATISTICS[topic].read(now_ms())}
    if topic in GRAMMARS:
        read = _read_list if topic in ("task-results", "celery-tasks") else _read_recorded_list
        rows = read(topic, filter_text, as_of_ms)
        counted = counted_filter(topic, parse_filter(filter_text, GRAMMARS[topic]))
        return rows | {"agg": {"counts": _counts(topic, counted).read(as_of_ms)}}
    kind, _, key = topic.partition(":")
    if kind in POLLED_QUERIES:
        return _read_sampled_object(kind, key)
    with query_timeout():
        return _read_transaction(key) if kind == "transaction" else _read_object(kind, key)


@until_changed(period_ms=SLOW_REREAD_MS)
def _latest_events() -> list[dict[str, Any]]:
    return [event.to_json() for event in read_recent_events()]


@lru_cache(maxsize=VIEWS)
def _counts(topic: str, counted: RowFilter) -> SharedStatistic:
    return SharedStatistic(count_query(topic, counted), backoff_factor=POLL_BACKOFF_FACTOR)


def _read_list(topic: str, filter_text: str, as_of_ms: int) -> dict[str, Any]:
    row_filter = parse_filter(filter_text, GRAMMARS[topic])
    rows, more = LIST_QUERIES[topic](row_filter, now_ms=as_of_ms, limit=PAGE_ROWS)
    return {"rows": [row.to_json() for row in rows], "capped": more}


_read_recorded_list: Final = until_changed("locks", "counters", "queues")(_read_list)


@until_changed()
def _read_transaction(gid: str) -> dict[str, Any]:
    events = [event.to_json() for event in event_queries.transaction_events(gid)]
    row = transaction_queries.get_row(gid)
    return {"rows": [] if row is None else [row.to_detail_json()], "ev": events}


def _read_sampled_object(kind: str, key: str) -> dict[str, Any]:
    detail = POLLED_QUERIES[kind](key, now_ms())
    if detail is None:
        return {"rows": [], "agg": {}}
    return {"rows": [detail.row.to_detail_json()], "agg": detail.related.to_json()}


@until_changed()
def _read_object(kind: str, key: str) -> dict[str, Any]:
    read_record, read_related = EVENT_DRIVEN_QUERIES[kind]
    row = read_record(key)
    rows = [] if row is None else [row.to_detail_json()]
    return {"rows": rows, "agg": read_related(key).to_json()}
