"""What the code inside a worker's task needs to know about the message that it runs for."""

from collections import Counter
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final

from coordination.celery_outbox.core.derived_ids import derive
from coordination.celery_outbox.outgoing import OutgoingTask


@dataclass(slots=True, kw_only=True)
class MessageRun:
    """One run of one message."""

    row_id: str | None = None
    """None if the message has no row."""
    crashes: int = 0
    previous_worker: str = ""
    continuations: list[OutgoingTask] = field(default_factory=list)
    """The retries and replacements that wait for the task's transaction to end."""
    _sent: Counter[str] = field(default_factory=Counter)

    def successor_id(self, task: OutgoingTask) -> str | None:
        """Return a row id that an earlier run of this message gave to the same successor."""
        if self.row_id is None:
            return None
        headers = task.message.headers
        name = f"{task.task_id} {task.retries} {headers.get('replaced_task_nesting')}"
        self._sent[name] += 1
        return derive(self.row_id, f"{name} {self._sent[name]}")


current_run: Final = ContextVar[MessageRun | None]("concord_celery_run", default=None)
