"""How a claimed run has ended, on its way from a pool's process to the row."""

from typing import Any, NamedTuple, Self
from uuid import UUID

from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.message_runs import OnceRecord


class RunEnding(NamedTuple):
    """The last event of the run that has claimed a row as `owner`."""

    using: str
    id: str
    owner: str
    event: MessageEvent
    state: CeleryState | None = None
    """One of the event's targets, if it has several."""
    error: str = ""
    is_flushed: bool = True
    """Whether the sweeper would repeat the task's effects if a crash of the database undid it."""
    delay_s: float = 0.0
    """When a rerun is due."""
    is_crash: bool = False
    once_record: OnceRecord | None = None
    failure: str = ""
    """The row's `failure`, in Base64."""

    def to_json(self) -> dict[str, Any]:
        """Return the values that `from_json` reads."""
        record = self.once_record and [self.once_record.using, self.once_record.key.hex]
        state = self.state and self.state.value
        return self._asdict() | {"event": self.event.name, "state": state, "once_record": record}

    @classmethod
    def from_json(cls, values: dict[str, Any]) -> Self:
        """Read `to_json`'s values. Raises KeyError, TypeError or ValueError for any others."""
        record = values["once_record"]
        converted: dict[str, Any] = {
            "event": MessageEvent[values["event"]],
            "state": values["state"] and CeleryState(values["state"]),
            "once_record": record and OnceRecord(record[0], UUID(record[1])),
        }
        return cls(**values | converted)
