"""The events that queue stores record, and their names in the event table.

Each store call emits one event with the ids of all affected messages.

The event table's key is an object name plus a version number. The queue's name and the event's
number cannot serve as that key, because only Redis numbers a queue's events. Each event therefore
gets its own object name, ``<store> <queue> <time.number>``, and version 1.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from coordination.kernel.events import parse_event_data
from coordination.kernel.timestamps import checked_us

OBJECT: Final = "queue"
"""The value of the event table's `object` column for queue events."""
CHECKSUM: Final = "checksum"
"""The key under which an event that `concord reencrypt` rewrote keeps its original checksum.

A changed checksum would tell the importer that the store has lost events.
"""


@dataclass(slots=True)
class QueueChange:
    """One change to one queue, as its store recorded it."""

    kind: str
    """The stored event type. For messages of this queue: ``message.published``, ``.taken``
    (reserved), ``.extended``, ``.acked``, ``.retried``, ``.released``, ``.lapsed`` (lease expired),
    ``.died`` (dead-lettered), ``.expired``, ``.purged``, ``.moved``, ``.refused`` (stale receipt).
    For messages that enter it: ``.buried`` (as a dead letter), ``.arrived`` (moved), ``.redriven``.
    For the queue: ``queue.declared``, ``queue.paused``.
    """
    queue: str
    at_us: int
    """When the change happened, by the store's clock."""
    node: str
    """The name of the service (its NODE setting) whose call made the change."""
    op: str
    version: int
    """This event's number among the queue's events, counted without gaps. It is 0 if the store does
    not number events.
    """
    data: dict[str, Any]


def parse_event(packed: str) -> QueueChange:
    """Parse an event that `emit` in prelude.lua wrote. Raises ValueError or OverflowError."""
    kind, queue, at, node, op, version, data = packed.split("\n", 6)
    return QueueChange(
        kind, queue, checked_us(int(at)), node, op, int(version), parse_event_data(data)
    )


def queue_key(store: str, queue: str) -> str:
    """Return "<store> <queue>", which identifies a queue in the dashboard's tables."""
    return f"{store} {queue}"


def event_name(store: str, event: QueueChange, *, position: int, generation: int) -> str:
    """Return the unique name under which a store's queue event is saved in the event table."""
    return f"{store} {event.queue} {event.at_us}.{position}" + (
        f".{generation}" if generation else ""
    )


def queue_key_of_event(name: str) -> str:
    """Return the queue's key, "<store> <queue>", from an event's name in the event table."""
    return name.rpartition(" ")[0]
