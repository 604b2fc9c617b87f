"""Database queries for the dashboard's list of background task results.

They read the table in which the `TASKS` backend saves results. They do not use the tables that
`concord observe` builds from events.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from django.db.models import (
    Case,
    DurationField,
    F,
    Func,
    IntegerField,
    Q,
    QuerySet,
    When,
)

from coordination.django_tasks.operator.arguments import read_arguments
from coordination.django_tasks.operator.details import due_at
from coordination.django_tasks.operator.search import SearchCoverage, search_tasks
from coordination.django_tasks.operator.states import (
    READY_STATES,
    STATE_LABELS,
    in_states,
    listed_tasks,
)
from coordination.django_tasks.tables import TaskRow, call_text

from ..database import QueryTimeoutError, query_timeout
from ..format.timestamps import epoch_ms, epoch_us
from ..limits import COUNT_MAX
from ..lists.conditions import any_of, filter_to_q
from ..lists.filters import FilterTerm, RowFilter
from ..lists.globs import glob_pattern
from .rows import TaskResultRow, whole_ms

BACKLOG_MAX: Final = 50_000
"""With more unfinished tasks, only the states with an index of their own are counted."""
_ARGUMENT_CHARS: Final = 200
FIELDS: Final = (
    *("id", "state", "task", "queue_name", "attempts"),
    *("enqueued_at", "run_after", "started_at", "ended_at", "duration"),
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


class TaskQuery:
    """Reads the task list of one database for one request, which runs each search only once."""

    def __init__(self, database: str) -> None:
        self.database = database
        self.coverage: SearchCoverage | None = None
        """What the latest search for text left out."""
        self._matching: dict[RowFilter, QuerySet[Any]] = {}

    def matching(self, row_filter: RowFilter) -> QuerySet[Any]:
        """Return the tasks that match a filter, annotated with the columns of the list."""
        if row_filter not in self._matching:
            self._matching[row_filter] = self._filter(row_filter)
        has_failed = Q(status="RUNNING") & in_states(["failed"], using=self.database)
        tasks: QuerySet[Any] = self._matching[row_filter].annotate(
            attempts=_JsonLength("workers"),
            run_after=call_text("run_after"),
            ended_at=Case(When(has_failed, then="heard_until"), default="finished_at"),
            duration=Case(
                When(is_cancelled=False, then=F("finished_at") - F("last_attempted_at")),
                output_field=DurationField(),
            ),
        )
        return tasks

    def with_arguments(self, rows: Sequence[TaskResultRow], _now_ms: int) -> list[TaskResultRow]:
        """Add the start of each row's arguments."""
        lines = read_arguments([row.id for row in rows], using=self.database)
        starts = {task_id: line and line[:_ARGUMENT_CHARS] for task_id, line in lines.items()}
        return [replace(row, arguments=starts.get(row.id)) for row in rows]

    def _filter(self, row_filter: RowFilter) -> QuerySet[Any]:
        tasks = listed_tasks(self.database).filter(filter_to_q(row_filter, self._condition))
        texts = [term for term in row_filter.terms if term.key == "text"]
        if texts:
            tasks, self.coverage = search_tasks(
                tasks,
                wanted=[term.values[0] for term in texts if not term.negated],
                unwanted=[term.values[0] for term in texts if term.negated],
            )
        return tasks

    def _condition(self, term: FilterTerm) -> Q | None:
        if term.key == "text":
            return None
        if term.key == "status":
            return any_of(
                in_states(READY_STATES if value == "ready" else [value], using=self.database)
                for value in term.values
            )
        return any_of(Q(**{f"{term.key}__regex": glob_pattern(value)}) for value in term.values)


def count_by_state(using: str) -> dict[str, int]:
    """Count the tasks in each state, to just above `COUNT_MAX`. Return nothing after a timeout."""
    tasks = TaskRow.objects.using(using)
    try:
        with query_timeout():
            unfinished = tasks.filter(finished_at=None)[: BACKLOG_MAX + 1].count()
            if unfinished > BACKLOG_MAX:
                conditions = {
                    "unfinished": Q(finished_at=None),  # for the total
                    "failed": Q(status="FAILED", is_cancelled=False),
                    "cancelled": in_states(["cancelled"], using=using),
                }
            else:
                conditions = {state: in_states([state], using=using) for state in STATE_LABELS}
            return {
                state: tasks.filter(condition)[: COUNT_MAX + 1].count()
                for state, condition in conditions.items()
            }
    except QueryTimeoutError:
        return {}


def to_row(record: Mapping[str, Any]) -> TaskResultRow:
    """Build a row of the task result list from a database record with the keys in `FIELDS`."""
    return TaskResultRow(
        id=record["id"],
        state=record["state"],
        task=record["task"],
        queue=record["queue_name"],
        attempts=record["attempts"],
        enqueued_us=epoch_us(record["enqueued_at"]) or 0,
        due_ms=epoch_ms(due_at(record["run_after"])) if record["state"] == "scheduled" else None,
        started_ms=epoch_ms(record["started_at"]),
        finished_ms=epoch_ms(record["ended_at"]),
        duration_ms=whole_ms(record["duration"]),
    )
