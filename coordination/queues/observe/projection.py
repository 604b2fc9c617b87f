"""Computes how a queue event changes the dashboard's queue and message tables. Does no I/O.

The events of a message arrive in the order in which they happened, with ascending ids. The change
that an event makes never depends on earlier events, so it can be applied even if some of the
message's events are missing.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final

from coordination.base.observer.projections import sample_size
from coordination.kernel import text_sanitizer
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import us_to_iso
from coordination.queues.core.choices import MessageRecordState
from coordination.queues.core.events import queue_key_of_event

HISTORIES_PER_CALL: Final = 20
"""The most `MessageRecord` rows that one publish, reserve or ack call creates for the dashboard.

In a larger batch, only this many messages, the first ones, get a new row.
"""
HISTORY_LENGTH: Final = 40
"""The number of most recent events kept in a message's history."""
_BATCH_EVENTS: Final = frozenset({"message.taken", "message.acked"})
_ROUTINE: Final = (
    ["message.published", "message.taken", "message.acked"],
    ["message.taken", "message.acked"],
)
# All messages of an event share its times.
_iso = lru_cache(maxsize=16)(us_to_iso)


@dataclass(slots=True)
class MessageHistory:
    """The changes to one message's record in one queue: new column values and history entries."""

    key: str
    message: str
    event_id: int = 0
    changed_at: str = ""
    update_only: bool = True
    """If True, only update the message's existing `MessageRecord` row, and never create one."""
    uncounted_attempts: int = 0
    """How much to subtract from the attempt count, because a consumer released the message.

    Releasing returns a message unprocessed, so that delivery does not count as an attempt.
    """
    columns: dict[str, Any] = field(default_factory=dict)
    entries: list[dict[str, Any]] = field(default_factory=list)

    def as_row(self) -> dict[str, Any]:
        """Return the changes as JSON values for `writer.SAVE_HISTORIES`."""
        return {
            "key": self.key,
            "message": self.message,
            "event_id": self.event_id,
            "changed_at": self.changed_at,
            "update_only": self.update_only,
            "uncounted_attempts": self.uncounted_attempts,
            "life": self.entries[-HISTORY_LENGTH:],
            **self.columns,
        }


def message_ids_of(event: StoreEvent) -> list[str]:
    """Return the ids of the event's messages, or an empty list if they are unreadable."""
    ids = event.data.get("ids")
    return [each for each in ids if isinstance(each, str)] if isinstance(ids, list) else []


def summarize(event: StoreEvent) -> dict[str, Any]:
    """Return a queue event's summary for the live event feed: queue, type and message count.

    It omits the queue's statistics, which `QueueSampler` reads from the store separately.
    """
    key = queue_key_of_event(event.name)
    store, _, name = key.partition(" ")
    return {
        "key": key,
        "store": store,
        "name": name,
        "what": event.kind,
        "count": len(message_ids_of(event)),
        "feed_seq": event.seq,
    }


def fold(queues: Collection[Sequence[StoreEvent]]) -> list[MessageHistory]:
    """Compute the changes to `MessageRecord` rows from a batch of events, grouped by queue.

    If the batch has many routine messages, only the first ones of each queue get a new row. A
    message is routine if its only events in the batch are one delivery, its ack, and optionally its
    publication.
    """
    routine = [_routine_messages(events) for events in queues]
    size = sample_size([messages for messages in routine if messages])
    return [
        history
        for events, messages in zip(queues, routine, strict=True)
        for history in _fold_queue(events, omitted=dict(messages[size:]))
    ]


def _routine_messages(events: Sequence[StoreEvent]) -> list[tuple[str, bool]]:
    """Return the messages that were simply delivered once and acked within `events`.

    Each item is (message id, whether `events` also include the message's publication).
    """
    kinds: dict[str, list[str]] = defaultdict(list)
    for event in events:
        for message in message_ids_of(event):
            kinds[message].append(event.kind)
    return [
        (id_, each[0] == "message.published") for id_, each in kinds.items() if each in _ROUTINE
    ]


def _fold_queue(events: Sequence[StoreEvent], omitted: Mapping[str, bool]) -> list[MessageHistory]:
    """Compute the changes to one queue's `MessageRecord` rows, in order of arrival.

    `omitted` holds the ids of the messages that must not get a new row. An id maps to True if the
    message was published within `events`, so that it has no row and is skipped. It maps to False if
    the message is older, in which case any existing row is still updated.
    """
    histories: dict[str, MessageHistory] = {}
    for event in events:
        if event.kind not in _CHANGES:
            continue
        ids = message_ids_of(event)
        if event.kind == "message.published":
            ids = ids[:HISTORIES_PER_CALL]
        for index, message in enumerate(ids):
            if omitted.get(message):
                continue
            if message not in histories:
                histories[message] = MessageHistory(queue_key_of_event(event.name), message)
            _apply(histories[message], event, index)
    for message in omitted.keys() & histories.keys():
        histories[message].update_only = True
    return list(histories.values())


def _apply(history: MessageHistory, event: StoreEvent, index: int) -> None:
    """Record in `history` what `event` did to one message.

    An event can cover several messages. `index` is this message's position among them.
    """
    try:
        changed = _CHANGES[event.kind](event, index)
    except KeyError, IndexError, TypeError, ValueError, OverflowError:
        changed = {}  # A later version may use another format.
    # Messages beyond the limit get no new record, but an existing record is still updated.
    if changed and (index < HISTORIES_PER_CALL or event.kind not in _BATCH_EVENTS):
        history.update_only = False
    _merge(history, event, changed)
    history.event_id, history.changed_at = event.id, _iso(event.at_us)
    history.entries.append(_entry(event, changed))


def _merge(history: MessageHistory, event: StoreEvent, changed: Mapping[str, Any]) -> None:
    if event.kind in _ARRIVALS:
        history.columns.clear()
        history.uncounted_attempts = 0
    if event.kind == "message.released":
        if "attempts" in history.columns:
            history.columns["attempts"] -= 1
        else:
            history.uncounted_attempts += 1
    if "attempts" in changed:
        history.uncounted_attempts = 0
    history.columns.update(changed)


def _entry(event: StoreEvent, changed: Mapping[str, Any]) -> dict[str, Any]:
    data, metadata = event.data, event.data.get("said")
    entry = {
        "event": event.id,
        "at": _iso(event.at_us),
        "kind": event.kind.removeprefix("message."),
        "node": event.node,
        "op": data.get("op", ""),
    }
    if event.kind == "message.taken" and "attempts" in changed:
        entry["attempt"] = changed["attempts"]
    for field_name in ("until", "error", "due_at"):
        if changed.get(field_name):
            entry[field_name] = changed[field_name]
    for field_name in ("to", "source", "lapsed"):
        if data.get(field_name):
            entry[field_name] = data[field_name]
    if isinstance(metadata, dict):
        entry |= {
            field_name: metadata[field_name]
            for field_name in ("actor", "reason")
            if metadata.get(field_name)
        }
    return entry


# The columns that each event type sets. Other columns keep their values.

_Change = Callable[[StoreEvent, int], dict[str, Any]]


def _on_arrived(event: StoreEvent, index: int) -> dict[str, Any]:
    data = event.data
    source = data.get("source", "")
    return {
        "state": MessageRecordState.WAITING,
        "attempts": 0,
        "taker": "",
        "error": "",
        "source": source if isinstance(source, str) else "",
        "went_to": "",
        "published_at": _iso(event.at_us),
        "due_at": _time(_item(data, "dues", index)),
        "until": None,
        "ended_at": None,
        **_without_empty(
            priority=_item(data, "priorities", index), group=_item(data, "groups", index)
        ),
    }


def _on_reserved(event: StoreEvent, index: int) -> dict[str, Any]:
    return {
        "state": MessageRecordState.IN_FLIGHT,
        "attempts": int(event.data["attempts"][index]),
        "taker": str(event.data.get("op", "")),
        "node": event.node,
        "taken_at": _iso(event.at_us),
        "due_at": None,
        "until": _time(event.data["until"]),
        "ended_at": None,
    }


def _on_extended(event: StoreEvent, _index: int) -> dict[str, Any]:
    return {
        "state": MessageRecordState.IN_FLIGHT,
        "due_at": None,
        "until": _time(event.data["until"]),
        "ended_at": None,
    }


def _on_requeued(event: StoreEvent, index: int) -> dict[str, Any]:
    return {
        "state": MessageRecordState.WAITING,
        "due_at": _time(_item(event.data, "dues", index)),
        "until": None,
        "ended_at": None,
        **_without_empty(error=_error(event.data, index)),
    }


def _on_left(state: MessageRecordState) -> _Change:
    def change(event: StoreEvent, index: int) -> dict[str, Any]:
        return {
            "state": state,
            "due_at": None,
            "until": None,
            "ended_at": _iso(event.at_us),
            "went_to": str(event.data.get("to", "")),
            **_without_empty(error=_error(event.data, index)),
        }

    return change


def _on_stale_receipt(_event: StoreEvent, _index: int) -> dict[str, Any]:
    return {}


def _item(data: Mapping[str, Any], field_name: str, index: int) -> Any:
    """Return the value for the message at `index` from the event's per-message list `field_name`,
    or None if the event has no such list.
    """
    values = data.get(field_name)
    return values[index] if isinstance(values, list) else None


def _error(data: Mapping[str, Any], index: int) -> str:
    """Return the error text of the event's message at `index`, or '' if the event has none."""
    packed = _item(data, "errors", index) or data.get("error")
    if not packed:
        return ""
    return text_sanitizer.storable(str(json.loads(packed)))


def _without_empty(**columns: Any) -> dict[str, Any]:
    return {column: value for column, value in columns.items() if value not in (None, "")}


def _time(microseconds: Any) -> str | None:
    return _iso(int(microseconds)) if microseconds else None


_ARRIVALS: Final = frozenset(
    {"message.published", "message.buried", "message.arrived", "message.redriven"}
)
_CHANGES: Final[Mapping[str, _Change]] = {
    **dict.fromkeys(_ARRIVALS, _on_arrived),
    "message.taken": _on_reserved,
    "message.extended": _on_extended,
    "message.retried": _on_requeued,
    "message.released": _on_requeued,
    "message.lapsed": _on_requeued,
    "message.acked": _on_left(MessageRecordState.ACKED),
    "message.died": _on_left(MessageRecordState.DEAD),
    "message.expired": _on_left(MessageRecordState.EXPIRED),
    "message.purged": _on_left(MessageRecordState.PURGED),
    "message.moved": _on_left(MessageRecordState.MOVED),
    "message.refused": _on_stale_receipt,
}
