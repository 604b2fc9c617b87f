"""Queries for a queue's detail page and for a message's history."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from django.db.models import Count, Q, Subquery
from django.db.models.functions import Coalesce

from coordination.django_tasks.message_tasks import MessageTask, find_tasks
from coordination.exceptions import CoordinationError
from coordination.queues import operations
from coordination.queues.bulk.tables import BulkAction, QueueSweep
from coordination.queues.core.choices import MessageRecordState
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.core.types import PeekedMessage
from coordination.queues.observe.records import MessageRecord, QueueRecord
from coordination.queues.operations import QueueRef

from ..database import query_timeout, records_alias
from ..event_log.changes import until_changed
from ..limits import (
    BULK_OPERATION_ROWS,
    MESSAGE_ROWS,
    MESSAGE_WINDOW_ROWS,
    RATE_BUCKETS,
    SPARK_BUCKETS,
)
from . import list_queries
from .dead_letter_queries import is_declared
from .message_rows import BulkOperationRow, MessageRow
from .rows import QueueBucketRow, QueueDisplayRow

_PRESENT_STATES: Final = (MessageRecordState.WAITING.value, MessageRecordState.IN_FLIGHT.value)
_LIST_COLUMNS: Final = tuple(
    field.attname for field in MessageRecord._meta.concrete_fields if field.attname != "life"
)
SOURCES_MAX: Final = 20
"""The number of queues that a dead-letter queue's page names as its sources."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetterSummary:
    """The dead-letter information on a queue's page: which queue holds the dead letters, and how
    many there are.
    """

    holder: str = ""
    """The dead-letter queue's name, which may be the page's own queue. Empty if there is none."""
    sources: tuple[str, ...] = ()
    """The names of the queues whose failed messages go to the dead-letter queue `holder`."""
    count: int | None = 0
    """The number of dead letters, or None if it is unknown.

    It is unknown if the dead-letter queue (`holder`) also contains other messages, and the
    observer's records do not show which of them failed in this page's queue.
    """

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {"holder": self.holder, "sources": list(self.sources), "count": self.count}


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueActivity:
    """The rates, messages and bulk operations that a queue's detail page shows.

    The messages are reconstructed from recorded events, not read from the queue's store.
    """

    buckets: tuple[QueueBucketRow, ...]
    flight: tuple[MessageRow, ...]
    """The messages in flight, ordered by lease expiry."""
    dead_letters: DeadLetterSummary
    latest: tuple[MessageRow, ...]
    sweeps: tuple[BulkOperationRow, ...]

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {
            "buckets": [each.to_json() for each in self.buckets],
            "flight": [each.to_json() for each in self.flight],
            "dead_letters": self.dead_letters.to_json(),
            "latest": [each.to_json() for each in self.latest],
            "sweeps": [each.to_json() for each in self.sweeps],
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueDetail:
    """All data of one queue's page."""

    row: QueueDisplayRow
    related: QueueActivity


@until_changed("queues")
def queue_detail(key: str, now_ms: int) -> QueueDetail | None:
    """Return a queue's data, or None if it has no record. May raise QueryTimeoutError."""
    with query_timeout():
        row = list_queries.get_row(key)
        if row is None:
            return None
        rates = list_queries.recent_buckets([key], now_ms=now_ms, count=RATE_BUCKETS).get(key, ())
        summary = _dead_letters(row)
        flight = _in_flight(key)
        latest = _latest(key)
        tasks = find_tasks(row.store, {listed.message for listed in (*flight, *latest)})
        related = QueueActivity(
            buckets=rates,
            flight=_with_tasks(flight, tasks),
            dead_letters=summary,
            latest=_with_tasks(latest, tasks),
            sweeps=_bulk_operations(row, summary),
        )
    return QueueDetail(row=row.with_rates(rates[-SPARK_BUCKETS:]), related=related)


def message_rows(store: str, message_id: str) -> tuple[MessageRow, ...]:
    """Return a message's row in each queue of the store that it has been in, in order of
    arrival.
    """
    queryset = MessageRecord.objects.using(records_alias()).filter(message=message_id)
    rows = [MessageRow.from_record(row) for row in queryset.order_by("id")]
    return tuple(row for row in rows if row.store == store)


def locate_message(
    store: str, message_id: str, queue: str = ""
) -> tuple[tuple[MessageRow, ...], PeekedMessage | None]:
    """Return a message's rows, and the message itself if the store has it in `queue`.

    The store's answer replaces the records where they are missing or behind.
    """
    if not f"{message_id}{queue}".isprintable():
        return (), None
    rows, ref, stored = message_rows(store, message_id), QueueRef(store=store, name=queue), None
    with suppress(CoordinationError):
        if queue and is_declared(ref):
            stored = operations.find_message(ref, message_id)
    if stored is None or any(each.queue == queue and each.is_in_queue for each in rows):
        return rows, stored
    earlier = (
        replace(each, state=MessageRecordState.DEAD)
        if each.is_in_queue and each.queue == stored.source
        else each
        for each in rows
    )
    return (*earlier, MessageRow.from_store(ref, stored)), stored


def find_messages(message_id: str, *, limit: int) -> list[MessageRow]:
    """Search for a message by its exact id, and return its latest row from each store."""
    queryset = MessageRecord.objects.using(records_alias()).filter(message=message_id)
    latest = {row.store: row for row in _rows(queryset.only(*_LIST_COLUMNS).order_by("changed_at"))}
    return list(latest.values())[:limit]


def _bulk_operations(
    row: QueueDisplayRow, summary: DeadLetterSummary
) -> tuple[BulkOperationRow, ...]:
    """Return the most recent bulk operations on the queue or its dead letters, newest first."""
    related = Q(queue__in={row.name, summary.holder})
    if summary.holder == row.name:
        related |= Q(queue__in=summary.sources, verb=BulkAction.REDRIVE)
    queryset = QueueSweep.objects.using(records_alias()).filter(related, store=row.store)
    return tuple(
        map(BulkOperationRow.from_record, queryset.order_by("-began_at")[:BULK_OPERATION_ROWS])
    )


def _with_tasks(
    rows: tuple[MessageRow, ...], tasks: dict[str, MessageTask]
) -> tuple[MessageRow, ...]:
    return tuple(replace(row, task=tasks.get(row.message)) for row in rows)


def _latest(key: str) -> tuple[MessageRow, ...]:
    queryset = MessageRecord.objects.using(records_alias()).filter(key=key)
    return _rows(queryset.only(*_LIST_COLUMNS).order_by("-id")[:MESSAGE_ROWS])


def _in_flight(key: str) -> tuple[MessageRow, ...]:
    queryset = _newest_records(key).filter(state=MessageRecordState.IN_FLIGHT.value)
    return _rows(queryset.only(*_LIST_COLUMNS).order_by("until", "id")[:MESSAGE_ROWS])


def _dead_letters(row: QueueDisplayRow) -> DeadLetterSummary:
    """Return a summary of the dead letters to show on a queue's page.

    These are the messages that failed in the queue or, for a dead-letter queue, the messages in it.
    """
    is_holder = row.is_dead_letter_queue or not row.dead_letter
    holder = QueueRef(store=row.store, name=row.name if is_holder else row.dead_letter)
    records = QueueRecord.objects.using(records_alias()).filter(
        store=row.store, dead_letter=holder.name
    )
    sources = tuple(records.order_by("name").values_list("name", flat=True)[:SOURCES_MAX])
    if not sources and not row.is_dead_letter_queue:
        return DeadLetterSummary()
    length = row.held if is_holder else row.dead
    by_source: Counter[str] = Counter()
    if 0 < length <= MESSAGE_WINDOW_ROWS and not row.is_dead_letter_queue:
        present = _newest_records(f"{row.store} {holder.name}").filter(state__in=_PRESENT_STATES)
        by_source.update(dict(present.order_by().values_list("source").annotate(Count("id"))))
    count: int | None
    if row.is_dead_letter_queue:
        count = row.ready + row.delayed
    elif is_holder:
        count = length - by_source[""] if by_source.total() == length else None
    else:
        is_exclusive = sources == (row.name,) and holder.name.endswith(DEAD_LETTER_SUFFIX)
        own = by_source[row.name] if by_source.total() == length else None
        count = length if is_exclusive and own is None else own
    return DeadLetterSummary(holder=holder.name, sources=sources, count=count)


def _newest_records(key: str) -> Any:
    """Return a queue's newest records as one range of an index. Only acked messages are packed."""
    records = MessageRecord.unpacked.using(records_alias()).filter(key=key)
    ids = records.order_by("-id").values("id")
    first_outside = Subquery(ids[MESSAGE_WINDOW_ROWS : MESSAGE_WINDOW_ROWS + 1])
    # Without the upper bound, the planner expects so many rows that it reads the whole table.
    return records.filter(id__gt=Coalesce(first_outside, 0), id__lte=Subquery(ids[:1]))


def _rows(queryset: Any) -> tuple[MessageRow, ...]:
    return tuple(map(_row_without_history, queryset))


def _row_without_history(row: MessageRecord) -> MessageRow:
    # Avoid loading the deferred history column, which the tables do not display.
    row.life = []
    return MessageRow.from_record(row)
