"""Find objects by a part of their name, or by their id. Every query is bounded."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final
from urllib.parse import urlencode

from django.db import DatabaseError
from django.db.models import Q, QuerySet
from django.db.models.functions import Length
from django.utils.translation import gettext as _

from coordination.base.admin.windows import RowWindow
from coordination.caches.observe.records import CacheRecord
from coordination.django_tasks.configured_backends import task_backends
from coordination.exceptions import CoordinationError
from coordination.health.api import uses_celery_outbox
from coordination.health.records import Incident
from coordination.kernel.transaction_ids import is_gid
from coordination.queues.observe.records import QueueRecord
from coordination.runtime.retry import RetryBackoff
from coordination.transactions.core import prepared_names
from coordination.transactions.observe.records import TransactionRecord
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store

from ..caches.ring_queries import find_rings
from ..celery_tasks.details import find_celery_task
from ..counters import queries as counter_queries
from ..database import QueryTimeoutError, query_timeout, records_alias
from ..format import links
from ..format.timestamps import now_ms
from ..limits import OUTAGE_S
from ..lists.filters import FilterTerm, RowFilter
from ..lists.windows import ListWindow
from ..locks import queries as lock_queries
from ..package import reverse_page
from ..queues.detail_queries import find_messages
from ..task_results.details import find_task_result
from ..transactions import queries as transaction_queries
from .results import SearchResult

logger = logging.getLogger(__name__)

_RECENT_INCIDENTS: Final = 200
_ID_PART: Final = re.compile(r"[a-z0-9_-]*[0-9a-f]{6}[0-9a-f-]*")
_ID_TAIL: Final = re.compile(r"[0-9a-f]{6}")
_INCIDENT_ID: Final = re.compile(r"(?:incident ?)?#?([0-9]{1,18})")
_HEARTBEAT_OUTAGE: Final = RetryBackoff(OUTAGE_S, OUTAGE_S)
"""Pauses searching the workers' heartbeats after Redis has failed to return them.

Otherwise an unreachable Redis would delay the results of every keystroke.
"""


@dataclass(slots=True, kw_only=True)
class ObjectSearch:
    """One search: its text and window, its results, and what it left out."""

    text: str
    window: RowWindow
    results: list[SearchResult] = field(default_factory=list)
    is_complete: bool = True
    """Whether every kind of object could be searched."""
    is_windowed: bool = False
    """Whether some old objects were compared only by their whole name."""

    def covered(self, source: ListWindow, *order: str) -> QuerySet[Any]:
        """Return the records of a list in which to search."""
        using = records_alias()
        by_text = RowFilter(terms=(FilterTerm(key="text", values=(self.text,)),))
        coverage = source.cover(using, by_text.with_window(self.window), now_ms())
        self.is_windowed |= coverage.is_partial
        return coverage.restrict(source.records(using, RowFilter(), now_ms()).order_by(*order))


def find_objects(text: str, limit: int, window: RowWindow | None = None) -> ObjectSearch:
    """Search for up to `limit` locks, transactions and objects of each other kind."""
    search = ObjectSearch(text=text, window=window or RowWindow())
    finders = [partial(find, search) for find in _WINDOWED_FINDERS]
    finders += [partial(find, text) for find in _FINDERS]
    for find in finders if text else ():
        try:
            with query_timeout():
                search.results += [*find(limit)][:limit]
        except (QueryTimeoutError, DatabaseError, CoordinationError) as error:
            logger.info("A search of the dashboard is incomplete: %r", error)
            search.is_complete = False
    return search


def _by_name(
    records: QuerySet[Any], text: str, limit: int, *others: str, column: str = "name"
) -> Iterable[Any]:
    """Return up to `limit` tuples `(column, *others)` of the records whose `column` contains
    `text`.

    Case is ignored, and the shortest values come first.
    """
    matching = records.using(records_alias()).filter(**{f"{column}__icontains": text})
    return matching.order_by(Length(column), "pk").values_list(column, *others)[:limit]


def _locks(search: ObjectSearch, limit: int) -> Iterator[SearchResult]:
    text = search.text
    records = search.covered(lock_queries.WINDOW)
    for name, store, kind in _by_name(records, text, limit, "store", "kind"):
        yield SearchResult(
            kind=_("Lock"),
            icon="lock",
            name=name,
            url=links.lock_url(store, kind, name),
            detail=store if kind == "lock" else f"{store} · {kind}",
            exact=name == text,
        )


def _counters(search: ObjectSearch, limit: int) -> Iterator[SearchResult]:
    text = search.text
    for name, store in _by_name(search.covered(counter_queries.WINDOW), text, limit, "store"):
        url = links.counter_url(store, name)
        yield SearchResult(
            kind=_("Counter"), icon="counter", name=name, url=url, detail=store, exact=name == text
        )


def _queues(text: str, limit: int) -> Iterator[SearchResult]:
    for name, store in _by_name(QueueRecord.objects.all(), text, limit, "store"):
        url = links.queue_url(store, name)
        yield SearchResult(
            kind=_("Queue"), icon="queue", name=name, url=url, detail=store, exact=name == text
        )


def _caches(text: str, limit: int) -> Iterator[SearchResult]:
    for (name,) in _by_name(CacheRecord.objects.all(), text, limit, column="key"):
        url = links.cache_url(name)
        yield SearchResult(kind=_("Cache"), icon="cache", name=name, url=url, exact=name == text)


def _rings(text: str, limit: int) -> Iterator[SearchResult]:
    for ring in find_rings(text, limit=limit):
        yield SearchResult(
            kind=_("Ring"),
            icon="ring",
            name=ring.name,
            url=ring.url,
            detail=ring.store,
            exact=ring.name == text,
        )


def _transactions(search: ObjectSearch, limit: int) -> Iterator[SearchResult]:
    """Find transactions by gid, branch id, part of a gid or idempotency key."""
    text = search.text
    part = text.lower().lstrip("….")
    gid = prepared_names.gid_of(part) or part
    records: QuerySet[TransactionRecord]
    if is_gid(gid):
        records = TransactionRecord.objects.using(records_alias()).filter(gid=gid)
    else:
        by_part = Q(gid__contains=part) if _ID_PART.fullmatch(part) else Q()
        records = search.covered(transaction_queries.WINDOW, "-begun_at").filter(
            Q(key=text) | by_part
        )
    rows = list(records.values_list("gid", "name", "key")[:limit])
    if not rows and is_gid(gid) and (live := transaction_queries.diagnose(gid)):
        rows = [(gid, live[0].name, None)]
    for found, name, key in rows:
        is_tail = _ID_TAIL.fullmatch(part) is not None and found.endswith(part)
        yield SearchResult(
            kind=_("Transaction"),
            icon="tx",
            name=found,
            url=reverse_page("transaction", found),
            detail=name,
            exact=found == gid or key == text or is_tail,
        )


def _transaction_names(search: ObjectSearch, limit: int) -> Iterator[SearchResult]:
    text = search.text
    matching = search.covered(transaction_queries.WINDOW, "name").filter(name__icontains=text)
    for name in matching.values_list("name", flat=True).distinct()[:limit]:
        # A comma or a quotation mark cannot be written in a filter value, but `?` matches it.
        term = FilterTerm(key="name", values=(re.sub('[,"]', "?", name),))
        by_name = RowFilter(terms=(term,)).with_window(search.window)
        url = f"{reverse_page('transactions')}?{urlencode({'q': by_name})}"
        yield SearchResult(
            kind=_("Transactions"), icon="tx", name=name, url=url, exact=name == text
        )


def _task_results(text: str, limit: int) -> Iterator[SearchResult]:
    if found := find_task_result(task_backends(), text):
        row = found.row
        yield SearchResult(
            kind=_("Task result"),
            icon="check",
            name=row.id,
            url=row.url,
            detail=row.task,
            exact=True,
        )


def _celery_tasks(text: str, limit: int) -> Iterator[SearchResult]:
    if uses_celery_outbox():
        task = find_celery_task(text)
        if task.unreadable and not task.rows:
            raise CoordinationError(f"These databases cannot be read: {task.unreadable}.")
        for row in task.rows[:1]:
            yield SearchResult(
                kind=_("Celery task"),
                icon="send",
                name=row.task_id,
                url=row.url,
                detail=row.task,
                exact=True,
            )


def _messages(text: str, limit: int) -> Iterator[SearchResult]:
    for row in find_messages(text, limit=limit):
        url = links.message_url(row.store, row.message)
        yield SearchResult(
            kind=_("Message"), icon="mail", name=row.message, url=url, detail=row.queue, exact=True
        )


def _workers(text: str, limit: int) -> Iterator[SearchResult]:
    if (store := get_heartbeat_store()) is None:
        return
    if _HEARTBEAT_OUTAGE.is_active:
        raise CoordinationError(
            "Workers were not searched, because a recent read of their heartbeats failed."
        )
    try:
        names = sorted(heartbeat.name for heartbeat in store.read())
    except CoordinationError:
        _HEARTBEAT_OUTAGE.begin()
        raise
    url = reverse_page("workers")
    for name in names:
        if text.casefold() in name.casefold():
            yield SearchResult(
                kind=_("Worker"), icon="workers", name=name, url=url, exact=name == text
            )


def _incidents(text: str, limit: int) -> Iterator[SearchResult]:
    incidents = Incident.objects.using(records_alias()).order_by("-started_at")
    number = _INCIDENT_ID.fullmatch(text.lower())
    for incident in incidents.filter(pk=number[1]) if number else incidents[:_RECENT_INCIDENTS]:
        try:
            title = incident.problem.title
        except ValueError:  # a newer version recorded it
            title = str(incident)
        if number or text.casefold() in f"{title} {incident}".casefold():
            yield SearchResult(
                kind=_("Incident"),
                icon="warning",
                name=title,
                url=reverse_page("incident", str(incident.pk)),
                detail=f"#{incident.pk}",
                exact=number is not None,
            )


_WINDOWED_FINDERS: Final = (_transactions, _transaction_names, _locks, _counters)
_FINDERS: Final[tuple[Callable[[str, int], Iterator[SearchResult]], ...]] = (
    _queues,
    _task_results,
    _celery_tasks,
    _messages,
    _caches,
    _rings,
    _workers,
    _incidents,
)
