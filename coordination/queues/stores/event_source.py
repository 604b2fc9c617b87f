"""The types for reading queue events that a store keeps outside the database's event table.

Unlike for locks, there is no interface for reloading a queue's state after events were lost. None
is needed: queue statistics are polled every second anyway, and the history of individual messages
cannot be reconstructed.
"""

from __future__ import annotations

from coordination.base.observer.event_import import streams
from coordination.queues.core.events import CHECKSUM, QueueChange

QueueEventSource = streams.EventSource[QueueChange]
QueueEventEntry = streams.StreamEntry[QueueChange]
QueueEventPage = streams.StreamPage[QueueChange]


def with_original_checksum(entry: QueueEventEntry) -> QueueEventEntry:
    """Give a re-encrypted entry the checksum that it had when it was written."""
    if entry.event is not None:
        entry.checksum = entry.event.data.pop(CHECKSUM, entry.checksum)
    return entry
