"""Queries for the queue list: queues that need attention first, dead-letter queues last.

Message rates are stored in a separate table, and are read only for the listed queues.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Any, Final

from django.db.models import (
    Case,
    Count,
    DurationField,
    ExpressionWrapper,
    F,
    IntegerField,
    Q,
    QuerySet,
    TextField,
    Value,
    When,
)
from django.db.models.expressions import BaseExpression
from django.utils.translation import gettext_lazy as _

from coordination.health.api import read_health
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.observe.records import QueueBucket, QueueRecord, current_at

from ..database import query_timeout, records_alias
from ..event_log.changes import until_changed
from ..limits import BACKING_UP_MS, QUEUE_BUSY_MS, QUEUE_SILENT_MS, SPARK_BUCKETS
from ..lists.conditions import any_of, filter_to_q, name_matches, time_at
from ..lists.export import time_value
from ..lists.filters import FilterTerm, RowFilter
from ..lists.pagination import (
    BYTEWISE_NAMES,
    RANK_ORDER,
    ListQueries,
    RankCursor,
    columns,
    scan,
    seek,
)
from ..lists.sorting import SortColumn
from ..lists.tables import RecordTable
from .rows import (
    BUCKET_MS,
    QUEUE_STATES,
    QueueBucketRow,
    QueueDisplayRow,
    QueueState,
)

_COLUMNS: Final = (*columns(QueueRecord), "current_at", "is_failing")
_IS_DEAD_LETTER_QUEUE: Final = Q(name__endswith=DEAD_LETTER_SUFFIX)
_IS_PAUSED: Final = Q(publishing_paused=True) | Q(consuming_paused=True)
_STORED_RANK: Final = Case(
    When(~Q(disputed=""), then=Value(0)),
    When(_IS_DEAD_LETTER_QUEUE, then=Value(3)),
    When(_IS_PAUSED | Q(dead__gt=0), then=Value(1)),
    default=Value(2),
    output_field=IntegerField(),
)
"""The rank of a queue that is not failing. It must match the index `concord_queuerec_rank`."""
_FAILING_RANK: Final = Case(When(disputed="", then=Value(1)), default=Value(0))
_BUCKET_COLUMNS: Final = (
    "key",
    "start",
    "published",
    "acked",
    "died",
    "ready",
    "in_flight",
    "oldest_ms",
)


def _all_records(using: str) -> QuerySet[Any]:
    is_failing = Case(When(key__in=sorted(read_health().failing_queues), then=True), default=False)
    return QueueRecord.objects.using(using).annotate(current_at=current_at(), is_failing=is_failing)


def get_row(key: str) -> QueueDisplayRow | None:
    """Return a queue's row without rates, or None if the observer has not recorded the queue."""
    row = _all_records(records_alias()).filter(key=key).values(*_COLUMNS).first()
    return None if row is None else QueueDisplayRow.from_record(row)


def recent_buckets(
    keys: Iterable[str], *, now_ms: int, count: int
) -> Mapping[str, tuple[QueueBucketRow, ...]]:
    """Return each queue's traffic in the last `count` complete ten-second buckets, oldest first.

    The values of a bucket that the observer did not record are None. Queues without any recorded
    bucket are omitted.
    """
    end_ms = now_ms // BUCKET_MS * BUCKET_MS
    start_ms = end_ms - count * BUCKET_MS
    queryset = QueueBucket.objects.using(records_alias()).filter(
        key__in=list(keys), start__gte=time_at(ms=start_ms), start__lt=time_at(ms=end_ms)
    )
    by_key: dict[str, dict[int, QueueBucketRow]] = {}
    for row in queryset.values(*_BUCKET_COLUMNS):
        bucket = QueueBucketRow.from_record(row)
        by_key.setdefault(row["key"], {})[bucket.at_ms] = bucket
    times = range(start_ms, end_ms, BUCKET_MS)
    return {
        key: tuple(rows.get(at_ms) or QueueBucketRow(at_ms=at_ms) for at_ms in times)
        for key, rows in by_key.items()
    }


@until_changed("queues")
def count_by_state(now_ms: int) -> dict[str, int]:
    """Return the number of queues in each state."""
    with query_timeout() as using:
        records = _all_records(using).annotate(shown=_state_expression(now_ms))
        states = records.order_by().values_list("shown").annotate(Count("key"))
        return dict.fromkeys(QUEUE_STATES, 0) | dict(states)


@until_changed("queues")
def _read_page(
    row_filter: RowFilter, cursor: RankCursor | None, *, backwards: bool, now_ms: int, limit: int
) -> list[QueueDisplayRow]:
    def first_matches(records: QuerySet[Any], *, is_failing: bool) -> list[QueueDisplayRow]:
        ranked = records.annotate(rank=_FAILING_RANK if is_failing else _STORED_RANK)
        ordered = seek(ranked, RANK_ORDER, cursor, backwards=backwards)
        rows = map(QueueDisplayRow.from_record, scan(ordered.values(*_COLUMNS), limit))
        return list(islice((row for row in rows if row_filter.matches(row, now_ms)), limit))

    # No index can order the failing queues, because only health knows them.
    failing = sorted(read_health().failing_queues)
    with query_timeout() as using:
        records = _records(using, row_filter, now_ms)
        rows = first_matches(records.exclude(key__in=failing), is_failing=False)
        rows += first_matches(records.filter(key__in=failing), is_failing=True)
        rows.sort(key=lambda row: row.sort_key, reverse=backwards)
        return _with_rates(rows[:limit], now_ms)


def _with_rates(rows: Sequence[QueueDisplayRow], now_ms: int) -> list[QueueDisplayRow]:
    buckets = recent_buckets([row.key for row in rows], now_ms=now_ms, count=SPARK_BUCKETS)
    return [row.with_rates(buckets.get(row.key, ())) for row in rows]


def _records(using: str, row_filter: RowFilter, now_ms: int) -> QuerySet[QueueRecord]:
    """Return a queryset that preselects queue records, annotated with the sort columns.

    The caller must still test each row with `row_filter.matches()`.
    """
    queryset = _all_records(using).annotate(rank=_STORED_RANK, **BYTEWISE_NAMES)
    if any(term.key == "state" for term in row_filter.terms):
        queryset = queryset.annotate(shown=_state_expression(now_ms))
    matching: QuerySet[QueueRecord] = queryset.filter(filter_to_q(row_filter, _condition))
    return matching


def _condition(term: FilterTerm) -> Q:
    match term.key:
        case "state":
            return Q(shown__in=term.values)
        case "store":
            return Q(store__in=term.values)
        case "name":
            return name_matches(term)
        case "dead" | "ready":
            return Q(**{f"{term.key}__{'gt' if term.above else 'lt'}": term.amount})
        case _:
            return any_of(Q(key__icontains=value) for value in term.values)


def _state_expression(now_ms: int) -> BaseExpression:
    """Return the SQL equivalent of `QueueDisplayRow.state_at()`."""

    def ago(ms: int) -> object:
        return time_at(ms=now_ms - ms)

    busy = Q(ready__gt=0) | Q(in_flight__gt=0) | Q(event_at__gte=ago(QUEUE_BUSY_MS))
    silent = Q(seen_at__isnull=True) | Q(current_at__lt=ago(QUEUE_SILENT_MS))
    return Case(
        When(~Q(disputed=""), then=Value(QueueState.DISPUTED.value)),
        When(silent, then=Value(QueueState.UNKNOWN.value)),
        When(_IS_PAUSED, then=Value(QueueState.PAUSED.value)),
        When(_IS_DEAD_LETTER_QUEUE, then=Value(QueueState.LETTERS.value)),
        When(is_failing=True, then=Value(QueueState.FAILING.value)),
        When(dead__gt=0, then=Value(QueueState.DEAD.value)),
        When(oldest_at__lt=ago(BACKING_UP_MS), then=Value(QueueState.BACKING_UP.value)),
        When(busy, then=Value(QueueState.FLOWING.value)),
        default=Value(QueueState.IDLE.value),
        output_field=TextField(),
    )


def _oldest_age(now_ms: int) -> BaseExpression:
    """Return the SQL expression for the age of the oldest ready message."""
    return ExpressionWrapper(Value(time_at(ms=now_ms)) - F("oldest_at"), DurationField())


LIST: Final = ListQueries(
    read=_read_page, cursor_of=RankCursor.of, cursor_from=RankCursor.parse, counts=count_by_state
)
TABLE: Final = RecordTable(
    records=_records,
    to_row=QueueDisplayRow.from_record,
    fields=_COLUMNS,
    sorts=(
        SortColumn(key="name", label=_("Queue"), by="name", css="cut"),
        SortColumn(key="state", label=_("State"), by=_state_expression),
        *(
            SortColumn(key=column, label=label, by=column, descending=True, css="r")
            for column, label in (
                ("ready", _("Ready")),
                ("in_flight", _("In flight")),
                ("delayed", _("Delayed")),
                ("dead", _("Dead letters")),
            )
        ),
        SortColumn(key="oldest", label=_("Oldest"), by=_oldest_age, descending=True, css="r"),
        SortColumn(key="store", label=_("Store"), by="store"),
    ),
    complete=_with_rates,
    exports={
        "store": "store",
        "name": "name",
        "state": lambda row, now: row.state_at(now).value,
        **{column: column for column in ("ready", "in_flight", "delayed")},
        "dead_letters": "dead",
        "dead_letter_queue": "dead_letter",
        "oldest_published_at": time_value("oldest_ms"),
        "last_event_at": time_value("event_ms"),
        "sampled_at": time_value("seen_ms"),
    },
    suggestions={"name": "name", "store": "store"},
)
