"""Parses the messages that update the dashboard live: an event and its object's new record."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from coordination.counters.core.events import counter_key, parse_counter_key

from ..counters.rows import CounterDisplayRow
from ..event_log.rows import EventRow
from ..format.timestamps import epoch_ms
from ..locks.rows import LockDisplayRow
from ..transactions.rows import TransactionDisplayRow

ObjectRow = TransactionDisplayRow | LockDisplayRow | CounterDisplayRow
ROW_CLASSES: Final[
    Mapping[str, type[TransactionDisplayRow] | type[LockDisplayRow] | type[CounterDisplayRow]]
] = {
    "transaction": TransactionDisplayRow,
    "lock": LockDisplayRow,
    "counter": CounterDisplayRow,
}
"""The row class for each type of object that feed messages carry a record for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FeedItem:
    """One feed message: an event, and the record of its object after that event."""

    epoch: str
    event: EventRow
    row: ObjectRow | None
    skipped: int = 0
    """How many events just before this one have no message, because later messages cover them."""

    @property
    def object_key(self) -> str:
        """The key of the event's object. For a shard, it is the key of the whole counter."""
        if self.event.object == "counter":
            return counter_key(*parse_counter_key(self.event.name)[:2])
        return self.event.name

    @property
    def complete_row(self) -> ObjectRow | None:
        """The object's record, unless the message has none or only that of a shard."""
        return None if isinstance(self.row, CounterDisplayRow) and self.row.partial else self.row

    @classmethod
    def from_message(cls, message: Mapping[str, Any]) -> FeedItem:
        """Build the item from a decoded feed message."""
        row, kind = message.get("row"), message["object"]
        row_class = ROW_CLASSES.get(kind)
        return cls(
            epoch=str(message["epoch"]),
            event=EventRow(
                seq=int(message["seq"]),
                kind=message["kind"],
                object=kind,
                name=message["name"],
                version=int(message["version"]),
                at_ms=epoch_ms(message["at"]) or 0,
                node=message.get("node") or "",
                actor=message.get("actor") or "",
                data=message.get("data") or {},
            ),
            row=_parse_row(row_class, row) if row and row_class else None,
            skipped=message["seq"] - 1 - message.get("after", message["seq"] - 1),
        )


def _parse_row(row_class: type[ObjectRow], row: Mapping[str, Any]) -> ObjectRow | None:
    """Parse the record in a feed message, or return None if its format is not recognized.

    Another Concord version may have written the record. It must not block later feed messages.
    """
    try:
        return row_class.from_record(row)
    except KeyError, TypeError, ValueError:
        return None
