"""Defines `StoreEvent`, a store's record of one change to an object such as a lock or counter."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from coordination.kernel.timestamps import from_us

_decode = json.JSONDecoder().raw_decode


# Not frozen, because a frozen dataclass takes several times as long to build.
@dataclass(slots=True)
class StoreEvent:
    """One state change of one object, as its store recorded it."""

    kind: str
    """What happened, as ``<noun>.<past participle>``, such as ``branch.voted``."""
    object: str
    """The type of the object, such as ``transaction``."""
    name: str
    """The object's name or id, such as a lock's name or a transaction's id."""
    version: int
    """The object's version after the event. Versions start at 1 and have no gaps."""
    at_us: int
    """The time of the event on the store's clock, in microseconds since 1970."""
    node: str
    actor: str = ""
    """The user who caused the event, or "" if it was not a manual action."""
    data: Mapping[str, Any] = field(default_factory=dict)
    id: int = 0
    """The event's id in the event log, or 0 if it has none yet."""
    seq: int = 0
    """The event's sequence number in the feed, or 0 if it has none yet."""

    @property
    def at(self) -> datetime:
        """The time of the event on the store's clock, as an aware datetime."""
        return from_us(self.at_us)

    @property
    def era(self) -> int:
        """The generation number of the store's event stream, which rises when events are lost."""
        era = self.data.get("era", 0)
        return era if isinstance(era, int) else 0


def parse_event_data(text: str) -> dict[str, Any]:
    """Parse the data of an event. Raises ValueError unless `text` is exactly one JSON object.

    For short texts this takes about half the time of `json.loads`.
    """
    data, end = _decode(text)
    if end != len(text) or not isinstance(data, dict):
        raise ValueError("the data of an event must be a JSON object")
    return data
