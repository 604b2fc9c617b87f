"""Immutable rows that describe the messages and the bulk operations of a queue."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from django.utils import timezone

from coordination.django_tasks.message_tasks import MessageTask
from coordination.queues.bulk.tables import QueueSweep
from coordination.queues.core.choices import MessageRecordState
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.core.events import queue_key
from coordination.queues.core.types import MessageState, PeekedMessage
from coordination.queues.observe.records import MessageRecord
from coordination.queues.operations import QueueRef
from coordination.security.redaction import redact_record, redact_text

from ..format.timestamps import epoch_ms
from .message_content import masked_error


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageRow:
    """One message in one queue, as reconstructed from events."""

    key: str
    message: str
    state: str
    attempts: int
    priority: int | None
    group: str
    taker: str
    node: str
    published_ms: int | None
    taken_ms: int | None
    until_ms: int | None
    ended_ms: int | None
    error: str
    source: str
    changed_ms: int
    life: tuple[Mapping[str, Any], ...]
    task: MessageTask | None = None

    @classmethod
    def from_record(cls, row: MessageRecord) -> Self:
        """Build the row from a `MessageRecord`."""
        return cls(
            key=row.key,
            message=row.message,
            state=row.state,
            attempts=row.attempts,
            priority=row.priority,
            group=row.group,
            taker=row.taker,
            node=row.node,
            published_ms=epoch_ms(row.published_at),
            taken_ms=epoch_ms(row.taken_at),
            until_ms=epoch_ms(row.until),
            ended_ms=epoch_ms(row.ended_at),
            error=masked_error(row.error),
            source=row.source,
            changed_ms=epoch_ms(row.changed_at) or 0,
            life=tuple(
                redact_record(step) | {"error": masked_error(step.get("error") or "")}
                for step in row.life
            ),
        )

    @classmethod
    def from_store(cls, queue: QueueRef, stored: PeekedMessage) -> Self:
        """Build the row of a message that has no record."""
        is_reserved = stored.state is MessageState.IN_FLIGHT
        unsaved = MessageRecord(
            key=queue_key(queue.store, queue.name),
            message=stored.id,
            state=MessageRecordState.IN_FLIGHT if is_reserved else MessageRecordState.WAITING,
            attempts=stored.attempts,
            priority=stored.priority,
            group=stored.group or "",
            error=stored.error or "",
            source=stored.source or "",
            changed_at=timezone.now(),
            life=[],
        )
        return cls.from_record(unsaved)

    @property
    def store(self) -> str:
        """The alias of the message's store."""
        return self.key.partition(" ")[0]

    @property
    def queue(self) -> str:
        """The name of the queue that the message is or was in."""
        return self.key.partition(" ")[2]

    @property
    def is_in_queue(self) -> bool:
        """Whether the message is waiting or in flight in this queue."""
        return self.state in {MessageRecordState.WAITING, MessageRecordState.IN_FLIGHT}

    @property
    def display_state(self) -> str:
        """The state to display. It is `letter` for a message waiting in a dead-letter queue."""
        is_dead_letter = self.state == "waiting" and self.queue.endswith(DEAD_LETTER_SUFFIX)
        return "letter" if is_dead_letter else self.state

    @property
    def lease_ms(self) -> int | None:
        """The length of the consumer's lease."""
        if self.until_ms is None or self.taken_ms is None:
            return None
        return self.until_ms - self.taken_ms

    def to_json(self) -> dict[str, Any]:
        """Return the row as JSON-serializable data, without the message's history."""
        return {
            "id": self.message,
            "key": self.key,
            "state": self.display_state,
            "attempts": self.attempts,
            "taker": self.taker,
            "node": self.node,
            "published": self.published_ms,
            "taken": self.taken_ms,
            "until": self.until_ms,
            "lease": self.lease_ms,
            "ended": self.ended_ms,
            "error": self.error,
            "source": self.source,
            "changed": self.changed_ms,
            "task": self.task and self.task._asdict(),
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class BulkOperationRow:
    """A redrive, purge or move that an operator started."""

    op: str
    verb: str
    queue: str
    to: str
    at_most: int
    done: int
    state: str
    error: str
    actor: str
    reason: str
    ended_by: str
    begun: bool
    began_ms: int
    stepped_ms: int
    ended_ms: int | None

    @classmethod
    def from_record(cls, row: QueueSweep) -> Self:
        """Build the row from a `QueueSweep` record."""
        return cls(
            op=row.op,
            verb=row.verb,
            queue=row.queue,
            to=row.to,
            at_most=row.at_most,
            done=row.done,
            state=row.state,
            error=redact_text(row.error),
            actor=row.actor,
            reason=row.reason,
            ended_by=row.ended_by,
            begun=row.steps > 0,
            began_ms=epoch_ms(row.began_at) or 0,
            stepped_ms=epoch_ms(row.stepped_at) or 0,
            ended_ms=epoch_ms(row.ended_at),
        )

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {
            "op": self.op,
            "verb": self.verb,
            "queue": self.queue,
            "to": self.to,
            "at_most": self.at_most,
            "done": self.done,
            "state": self.state,
            "error": self.error,
            "actor": self.actor,
            "reason": self.reason,
            "ended_by": self.ended_by,
            "begun": self.begun,
            "began": self.began_ms,
            "stepped": self.stepped_ms,
            "ended": self.ended_ms,
        }
