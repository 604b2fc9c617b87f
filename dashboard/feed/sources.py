"""The queries behind each list and detail topic, for sockets and for pages that poll."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ..caches import queries as cache_queries
from ..celery_tasks import message_list as celery_list
from ..celery_tasks.details import live_celery_task
from ..celery_tasks.filter_terms import GRAMMAR as CELERY_GRAMMAR
from ..counters import queries as counter_queries
from ..counters.rows import COUNTER_GRAMMAR
from ..history.charts import CHARTS
from ..lists.filters import FilterGrammar
from ..locks import queries as lock_queries
from ..locks.rows import LOCK_GRAMMAR
from ..queues import detail_queries as queue_detail_queries
from ..queues import list_queries as queue_queries
from ..queues.rows import QUEUE_GRAMMAR
from ..task_results import live as live_tasks
from ..task_results.groups import live_group
from ..task_results.result_list import GRAMMAR as TASK_GRAMMAR
from ..transactions import queries as transaction_queries
from ..transactions.rows import TRANSACTION_GRAMMAR
from .detail_views import DetailData, RelatedData
from .items import ObjectRow
from .list_views import FirstRowsQuery, ListEvents

GRAMMARS: Final[dict[str, FilterGrammar]] = {
    "transactions": TRANSACTION_GRAMMAR,
    "locks": LOCK_GRAMMAR,
    "counters": COUNTER_GRAMMAR,
    "queues": QUEUE_GRAMMAR,
    "task-results": TASK_GRAMMAR,
    "celery-tasks": CELERY_GRAMMAR,
}
"""The filter grammar of each list topic."""
LIST_QUERIES: Final[dict[str, FirstRowsQuery[Any]]] = {
    "transactions": transaction_queries.LIST.first,
    "locks": lock_queries.LIST.first,
    "counters": counter_queries.LIST.first,
    "queues": queue_queries.LIST.first,
    "task-results": live_tasks.first_rows,
    "celery-tasks": celery_list.first_rows,
}
LIST_EVENTS: Final = {
    "transactions": ListEvents("transaction", lambda row: row.ended_ms is None, are_complete=True),
    "locks": ListEvents("lock", lambda row: row.until_ms is not None),
    "counters": ListEvents("counter", lambda row: not row.disputed),
}
"""The lists that events update. The others are polled."""

EVENT_DRIVEN_QUERIES: Final[
    dict[str, tuple[Callable[[str], ObjectRow | None], Callable[[str], RelatedData]]]
] = {
    "lock": (lock_queries.get_row, lock_queries.history),
    "counter": (counter_queries.get_row, counter_queries.history),
}
"""For each type of object that feed events update, the queries for its record and its history."""
POLLED_QUERIES: Final[dict[str, Callable[[str, int], DetailData | None]]] = {
    "queue": queue_detail_queries.queue_detail,
    "cache": cache_queries.cache_detail,
    "history": CHARTS.read,
    "task": live_tasks.live_task,
    "celery-task": live_celery_task,
    "task-group": live_group,
}
"""The query for each type of detail page that must be polled, because no events update it."""
