"""What the code inside a worker's task needs to know about the message that it runs for."""

from collections import Counter
from collections.abc import Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from uuid import UUID

from celery.exceptions import Ignore

from coordination.celery_outbox.core.derived_ids import derive
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.connections.django_db.tenants import Tenants


class OnceRecord(NamedTuple):
    """The inbox record of a `@once` task that has committed."""

    using: str
    key: UUID


class RunPostponed(Ignore):
    """Ends a run that has lost its database. The outbox sends the message again."""


@dataclass(slots=True, kw_only=True)
class MessageRun:
    """One run of one message."""

    row_id: str | None = None
    """None if the message has no row."""
    crashes: int = 0
    previous_worker: str = ""
    may_postpone: bool = False
    """Whether the outbox can send the message again, so that the run may raise `RunPostponed`."""
    is_cut_off: bool = False
    """Whether the postponement counts as a crash."""
    hides_nothing: bool = False
    """Whether the caller is known to have given no `argsrepr` and no `kwargsrepr`."""
    once_record: OnceRecord | None = None
    """The worker shortens it once it has recorded the end of a run that has a row."""
    inherited_tenants: Tenants = field(default_factory=dict)
    """The tenants that an earlier task has left selected."""
    continuations: list[OutgoingTask] = field(default_factory=list)
    """The retries and replacements that wait for the task's transaction to end."""
    _sent: Counter[str] = field(default_factory=Counter)

    def successor_id(self, task: OutgoingTask) -> str | None:
        """Return a row id that an earlier run of this message gave to the same successor."""
        if self.row_id is None:
            return None
        name = _name(task.task_id, task.retries, task.message.headers)
        self._sent[name] += 1
        return derive(self.row_id, f"{name} {self._sent[name]}")


def retry_row_id(row_id: str, headers: Mapping[str, Any]) -> str:
    """Return the row id that a run of this message gives to its retry."""
    name = _name(headers["id"], int(headers.get("retries") or 0) + 1, headers)
    return derive(row_id, f"{name} 1")


def _name(task_id: str, retries: int, headers: Mapping[str, Any]) -> str:
    return f"{task_id} {retries} {headers.get('replaced_task_nesting')}"


current_run: Final = ContextVar[MessageRun | None]("concord_celery_run", default=None)
