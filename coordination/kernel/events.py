"""Defines `StoreEvent`, a store's record of one change to an object such as a lock or counter."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from types import MappingProxyType
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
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
    at: datetime
    """The time of the event on the store's clock, as an aware datetime."""
    node: str
    actor: str = ""
    """The user who caused the event, or "" if it was not a manual action."""
    data: Mapping[str, Any] = field(default_factory=lambda: MappingProxyType({}))

    @property
    def era(self) -> int:
        """The generation number of the store's event stream, which rises when events are lost."""
        era = self.data.get("era", 0)
        return era if isinstance(era, int) else 0
