"""Database queries for the dashboard's list of background task results.

They read the table in which the `TASKS` backend saves results. They do not use the tables that
`concord observe` builds from events.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from django.db.models import (
    Case,
    Count,
    DurationField,
    ExpressionWrapper,
    F,
    Func,
    IntegerField,
    Q,
    QuerySet,
    TextField,
    Value,
    When,
)
from django.db.models.fields.json import KT
from django.db.models.functions import Cast, Lower, Replace
from django.utils import timezone

from coordination.django_tasks.tables import TaskRow

from ..database import QueryTimeoutError, query_timeout
from ..format.timestamps import epoch_ms
from ..lists.conditions import any_of, filter_to_q
from ..lists.filters import FilterTerm, RowFilter
from ..lists.globs import glob_pattern
from .rows import STATUSES, TaskResultRow, whole_ms

FIELDS: Final = (
    *("id", "state", "task", "queue_name", "attempts"),
    *("enqueued_at", "started_at", "ended_at", "duration"),
)
"""The fields and annotations that are read for each row of the task result list.

Arguments and tracebacks are left out, because they can be large.
"""


class _JsonLength(Func):
    """SQL for the length of a JSON array."""

    output_field = IntegerField()

    def as_sql(self, compiler: Any, connection: Any, *args: Any, **context: Any) -> Any:
        names = {"postgresql": "jsonb_array_length", "mysql": "JSON_LENGTH"}
        context["function"] = names.get(connection.vendor, "json_array_length")
        return super().as_sql(compiler, connection, *args, **context)


def _results(using: str) -> QuerySet[Any]:
    """Return all task results, annotated with the columns of the list.

    A running attempt whose heartbeat has expired counts as failed, as in `get_result()`. Its task
    is shown as `failed` if that was the last attempt, and as `ready` otherwise.
    """
    is_lost = Q(status="RUNNING", heard_until__lt=timezone.now())
    return TaskRow.objects.using(using).annotate(
        state=Case(
            When(is_lost & Q(is_last=True), then=Value("failed")),
            When(is_lost, then=Value("ready")),
            default=Lower("status"),
            output_field=TextField(),
        ),
        task=Replace(_text("call__task"), Value("#encoded"), output_field=TextField()),
        queue_name=_text("call__queue"),
        backend=_text("call__backend"),
        attempts=_JsonLength("workers"),
        ended_at=Case(When(is_lost & Q(is_last=True), then="heard_until"), default="finished_at"),
        duration=ExpressionWrapper(F("finished_at") - F("last_attempted_at"), DurationField()),
    )


def _text(path: str) -> Cast:
    return Cast(KT(path), TextField())


def matching_results(using: str, row_filter: RowFilter) -> QuerySet[Any]:
    """Return the results in one database that match a filter."""
    return _results(using).filter(filter_to_q(row_filter, _condition))


def _condition(term: FilterTerm) -> Q:
    if term.key == "text":
        return any_of(Q(task__icontains=text) | Q(id__startswith=text) for text in term.values)
    if term.key == "status":
        return Q(state__in=term.values)
    return any_of(Q(**{f"{term.key}__regex": glob_pattern(value)}) for value in term.values)


def count_by_status(using: str) -> dict[str, int]:
    """Return the number of results with each status, or an empty dict if the query times out."""
    counts = {status: Count("pk", filter=Q(state=status)) for status in STATUSES}
    try:
        with query_timeout():
            return _results(using).aggregate(**counts)
    except QueryTimeoutError:
        return {}


def to_row(record: Mapping[str, Any]) -> TaskResultRow:
    """Build a row of the task result list from a database record with the keys in `FIELDS`."""
    return TaskResultRow(
        id=record["id"],
        status=record["state"],
        task=record["task"],
        queue=record["queue_name"],
        attempts=record["attempts"],
        enqueued_ms=epoch_ms(record["enqueued_at"]) or 0,
        started_ms=epoch_ms(record["started_at"]),
        finished_ms=epoch_ms(record["ended_at"]),
        duration_ms=whole_ms(record["duration"]),
    )
