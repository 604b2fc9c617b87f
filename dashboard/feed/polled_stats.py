"""Statistics that are polled from the database, once for all WebSockets of this process."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ..caches import queries as cache_queries
from ..celery_tasks import table as celery_table
from ..counters import queries as counter_queries
from ..format.timestamps import now_ms
from ..limits import POLL_BACKOFF_FACTOR
from ..locks import queries as lock_queries
from ..overview import queries as overview_queries
from ..overview.work_queries import read_work
from ..queues import list_queries as queue_queries
from ..task_results import live as live_tasks
from ..task_results.schedules import read_schedules
from ..transactions import queries as transaction_queries
from ..wait_graph import queries as wait_graph_queries
from ..workers import queries as worker_queries
from .shared_views import SharedView
from .thread_pool import run_query

COUNT_QUERIES: Final[dict[str, Callable[[int], dict[str, int]]]] = {
    "transactions": transaction_queries.count_by_state,
    "locks": lock_queries.count_by_state,
    "counters": counter_queries.count_by_state,
    "queues": queue_queries.count_by_state,
    "task-results": live_tasks.count_by_state,
    "celery-tasks": celery_table.count_by_state,
}
DOCUMENT_QUERIES: Final[dict[str, Callable[[int], dict[str, Any]]]] = {
    "waits": lambda _now_ms: wait_graph_queries.waits_json(wait_graph_queries.read_wait_graph()),
    "schedule": lambda _now_ms: read_schedules(),
    "work": read_work,
    "caches": cache_queries.list_json,
    "workers": lambda now_ms: worker_queries.read_workers(now_ms).to_json(),
}
"""The query of each WebSocket topic whose data is resent in full on every change, instead of as a
delta.
"""


class PolledValue(SharedView):
    """The result of one query, which takes the time up to which the records are complete."""

    backoff_factor = POLL_BACKOFF_FACTOR

    def __init__(self, kind: str, query: Callable[[int], Any], *, key: str = "") -> None:
        super().__init__(kind, key)
        self.value: Any = None
        self._query = query

    async def refresh(self, as_of_ms: int, *, must_reload: bool) -> None:
        value = await run_query(self.kind, self._query, as_of_ms)
        self.revision += value != self.value
        self.value = value


class OverviewStats(SharedView):
    """The overview page's statistics. A new time of reading alone is not a change."""

    def __init__(self) -> None:
        super().__init__("overview")
        self.value: dict[str, Any] = {}

    async def refresh(self, as_of_ms: int, *, must_reload: bool) -> None:
        value = (await run_query(self.kind, overview_queries.read_overview, as_of_ms)).to_json()
        self.revision += value != self.value | {"at": value["at"]}
        self.value = value


def document_view(name: str) -> PolledValue:
    """Return the view of a topic in `DOCUMENT_QUERIES`, which is read as of the current time."""
    return PolledValue(name, lambda _as_of_ms: DOCUMENT_QUERIES[name](now_ms()))
