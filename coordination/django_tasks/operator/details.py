"""Reads one task for display, even if its function has been removed."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from django.db.models import QuerySet

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks import value_encoding
from coordination.django_tasks.configured_backends import TaskBackends
from coordination.django_tasks.operator.states import listed_tasks
from coordination.django_tasks.row_encryption import decrypt_for_display
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.task_secrets import mask_call
from coordination.kernel.text_sanitizer import storable
from coordination.runtime.datetimes import instants
from coordination.security.quoted_secrets import Secrets
from coordination.security.redaction import shown_as


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskValues:
    """The application's data in a task's result: decrypted and decoded.

    A value may be a `HiddenValue`, and is yet to be masked by `redact`.
    """

    args: Any
    kwargs: Any
    value: Any
    secrets: Secrets
    """What the task's errors and its progress note may quote."""

    def text(self, real: str) -> Any:
        """Return a traceback or a note, as a `HiddenValue` if it quotes a secret."""
        return shown_as(self.secrets.mask(real), real)


def find_task(
    backends: TaskBackends, result_id: str, tasks: Callable[[str], QuerySet[Any]] = listed_tasks
) -> Any:
    """Return a decrypted row of `tasks(using)`, or None. Raises DatabaseError."""
    for using in backends.databases:
        with statement_deadline(using):
            stored = tasks(using).filter(pk=storable(result_id)).first()
            if stored is not None:
                from coordination.django_tasks.results import end_if_worker_lost

                decrypt_for_display(stored)
                end_if_worker_lost(stored)
                return stored
    return None


def task_values(stored: TaskRow) -> TaskValues:
    """Return the arguments and return value of a task."""
    call = mask_call(stored.call)
    # An atomic task may have saved a value, and then failed to commit.
    value = value_encoding.decode(stored.value) if stored.status == "SUCCESSFUL" else None
    return TaskValues(
        args=shown_as(call.args, value_encoding.decode(stored.call["args"])),
        kwargs=shown_as(call.kwargs, value_encoding.decode(stored.call["kwargs"])),
        value=shown_as(call.secrets.mask_value(value), value),
        secrets=call.secrets,
    )


def due_at(run_after: str | None) -> datetime | None:
    """Return the `run_after` of a task's call in UTC."""
    return instants(datetime.fromisoformat(run_after))[0] if run_after else None
