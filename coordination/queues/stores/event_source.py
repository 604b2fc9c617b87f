"""The types for reading events that a store keeps outside the database's event table.

Unlike locks, queues are not resynchronised after events are lost. Their state is sampled every
second anyway, and the history of individual messages cannot be reconstructed.
"""

from __future__ import annotations

from coordination.observing.event_import import streams
from coordination.queues.core.events import QueueChange

QueueEventSource = streams.EventSource[QueueChange]
QueueEventEntry = streams.StreamEntry[QueueChange]
QueueEventPage = streams.StreamPage[QueueChange]
