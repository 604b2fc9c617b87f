"""The interface for removing what deleted counters leave in their stores.

A deleted counter stays as a tombstone, so that its versions continue if it is created again.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple, Protocol

from coordination import conf
from coordination.connections.django_db import database

PAGE_TOMBSTONES = 200
OBSERVER_GRACE_MS = 30 * 86_400_000
"""How long writers leave an expired tombstone to the observer, which may have been stopped."""


class Tombstone(NamedTuple):
    """A deleted counter that is still in its store."""

    name: str
    version: int
    """The sum of its shards' versions.

    0 if the counter was never written, or was created again and has only left an index entry.
    """
    position: int = 0
    """If its removal takes events out of the store's stream, a position that none exceeds."""


class CounterTombstones(Protocol):
    """The tombstones in one store. Methods raise StoreUnavailable or OutcomeUnknown."""

    alias: str

    def expired(self, age_ms: int) -> Iterator[Sequence[Tombstone]]:
        """Yield pages of the tombstones that are at least `age_ms` old."""

    def remove(self, tombstones: Sequence[Tombstone]) -> list[str]:
        """Remove the counters that have not changed since they were listed. Return their names."""


def unobserved_age_ms() -> int:
    """Return the age at which writers remove a tombstone that no observer has removed."""
    settings = conf.current()
    can_be_observed = database.is_postgresql(settings.transactions.using)
    return settings.history_ms + (OBSERVER_GRACE_MS if can_be_observed else 0)
