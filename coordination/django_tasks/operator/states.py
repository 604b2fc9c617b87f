"""The states in which an operator sees a task. They refine the four statuses of a `TaskResult`."""

from __future__ import annotations

from collections.abc import Collection
from datetime import UTC, datetime
from typing import Any, Final

from django.db.models import (
    BooleanField,
    Case,
    Func,
    IntegerField,
    Q,
    QuerySet,
    TextField,
    Value,
    When,
)
from django.db.models.functions import Lower, Replace
from django.db.models.lookups import Exact
from django.utils import timezone
from django.utils.translation import pgettext_lazy

from coordination.django_tasks import row_states
from coordination.django_tasks.core.transitions import (
    DEFINITIONS,
    TRANSITIONS,
    TaskEvent,
    TaskState,
    reported,
)
from coordination.django_tasks.errors import TaskExpired, path_of
from coordination.django_tasks.tables import TaskRow, call_text
from coordination.translatable import Text

STATE_LABELS: Final[dict[str, Text]] = {
    "scheduled": pgettext_lazy("task status", "Scheduled"),
    "waiting": pgettext_lazy("task status", "Waiting"),
    "running": pgettext_lazy("task status", "Running"),
    "retrying": pgettext_lazy("task status", "Retrying"),
    "failed": pgettext_lazy("task status", "Failed"),
    "cancelled": pgettext_lazy("task status", "Cancelled"),
    "successful": pgettext_lazy("task status", "Successful"),
}
STOPPING_LABEL: Final = pgettext_lazy("task status", "Stopping")
EXPIRED_LABEL: Final = pgettext_lazy("task status", "Expired")
_SHOWN_STATES: Final = {
    "scheduled": {TaskState.WAITING},
    "waiting": {TaskState.WAITING},
    "running": {TaskState.RUNNING},
    "retrying": {TaskState.RETRYING},
    "failed": {TaskState.FAILED},
    "cancelled": {TaskState.CANCELLED, TaskState.DISCARDED},
    "successful": {TaskState.SUCCESSFUL},
}


def _allowing(event: TaskEvent) -> tuple[str, ...]:
    sources = TRANSITIONS[event].sources
    return tuple(name for name, states in _SHOWN_STATES.items() if states <= sources)


READY_STATES: Final = _allowing(TaskEvent.CANCEL)
"""The states of a task whose result is READY. Such a task can be cancelled."""
FAILED_STATES: Final = _allowing(TaskEvent.RETRY)
"""The states of a task whose result is FAILED. Such a task can be retried."""
DELAYED_STATES: Final = ("scheduled", "retrying")
"""The states of a task that waits for a time. Such a task can be run now."""


def is_stopping(state: str, stop_request: str | None) -> bool:
    """Return whether a task was asked to stop, and still runs."""
    return state == "running" and stop_request is not None


def listed_tasks(using: str) -> QuerySet[Any]:
    """Return a database's tasks, annotated with the columns that every list shows."""
    cases = [When(_condition(state, using), then=Value(state)) for state in STATE_LABELS]
    has_expired = Exact(_LastErrorClass("errors"), path_of(TaskExpired))
    return TaskRow.objects.using(using).annotate(
        state=Case(*cases, default=Lower("status"), output_field=TextField()),
        task=Replace(call_text("task"), Value("#encoded"), output_field=TextField()),
        queue_name=call_text("queue"),
        backend=call_text("backend"),
        has_expired=Case(When(Q(is_cancelled=True) & Q(has_expired), then=True), default=False),
    )


def attempt_count() -> Func:
    """Return the expression for the number of a task's attempts."""
    return _JsonLength("workers")


def in_states(states: Collection[str], *, using: str) -> Q:
    """Return the condition for tasks in any of `states`. Unlike `state`, it can use an index."""
    return Q(*(_condition(state, using) for state in states), _connector=Q.OR)


def with_status(status: str) -> Q:
    """Return the condition for a stored status, in the form that its partial index requires."""
    if status in row_states.OPEN_STATUSES:
        return Q(status=status, finished_at=None)
    return Q(status=status)


def _condition(name: str, using: str) -> Q:
    """Return a state's condition. As in `get_result()`, an attempt fails with its heartbeat."""
    alternatives = dict.fromkeys(
        with_status(facts.status) & row_states.in_any({state}, using=using)
        for state, facts in DEFINITIONS.items()
        if reported(state) in _SHOWN_STATES[name]
    )
    condition = Q(*alternatives, _connector=Q.OR)
    is_deferred = Q(_IsFuture(call_text("run_after")))
    return condition & {"scheduled": is_deferred, "waiting": ~is_deferred}.get(name, Q())


class _JsonLength(Func):
    """SQL for the length of a JSON array."""

    output_field = IntegerField()

    def as_sql(self, compiler: Any, connection: Any, *args: Any, **context: Any) -> Any:
        names = {"postgresql": "jsonb_array_length", "mysql": "JSON_LENGTH"}
        context["function"] = names.get(connection.vendor, "json_array_length")
        return super().as_sql(compiler, connection, *args, **context)


class _LastErrorClass(Func):
    """SQL for the dotted path of the class of a task's last error."""

    output_field = TextField()

    def as_sql(self, compiler: Any, connection: Any, *args: Any, **context: Any) -> Any:
        templates = {
            "postgresql": "(%(expressions)s -> -1 ->> 'exception_class_path')",
            "mysql": "JSON_UNQUOTE(JSON_EXTRACT(%(expressions)s, '$[last].exception_class_path'))",
        }
        in_sqlite = "json_extract(%(expressions)s, '$[#-1].exception_class_path')"
        context["template"] = templates.get(connection.vendor, in_sqlite)
        return super().as_sql(compiler, connection, *args, **context)


class _IsFuture(Func):
    """SQL that tests whether an ISO 8601 text is a future time. A naive one is in TIME_ZONE."""

    output_field = BooleanField()

    def as_sql(self, compiler: Any, connection: Any, *args: Any, **context: Any) -> Any:
        text, params = compiler.compile(self.get_source_expressions()[0])
        offset = "ltrim(substr({text}, 20), '.0123456789')"
        if connection.vendor == "postgresql":
            # A cast to timestamptz would fail for the largest offsets that Python allows.
            local = "left({text}, 19)::timestamp"
            utc = f"{local} - replace({offset}, 'Z', '0')::interval"
        else:
            local = utc = "datetime({text})"
        now = datetime.now(UTC)
        local_now = now.astimezone(timezone.get_default_timezone())
        template = (
            f"coalesce(CASE WHEN {offset} = '' THEN {local} > '{local_now:%Y-%m-%d %H:%M:%S}' "
            f"ELSE {utc} > '{now:%Y-%m-%d %H:%M:%S}' END, false)"
        )
        return template.format(text=text), tuple(params) * template.count("{text}")
