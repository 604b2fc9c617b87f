"""The protocol for reading lock events from a store that keeps its own event stream."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from coordination.base.observer.event_import import streams
from coordination.kernel.timestamps import to_us
from coordination.locks.core.events import LockEvent
from coordination.locks.core.types import Claimant, ClaimState, LockInfo, Resource

LockStreamEntry = streams.StreamEntry[LockEvent]
LockEventPage = streams.StreamPage[LockEvent]


@dataclass(frozen=True, slots=True, kw_only=True)
class LockSnapshot:
    """The holders and waiters of one resource at a known point in the store's event stream.

    The snapshot includes the effects of all events up to and including the one at `position`.
    """

    position: int
    info: LockInfo
    """The resource's holders and waiters, including expired holders that the store has not removed
    yet.
    """
    is_session_bound: bool = False
    """Whether a holder vanishes without an event when its session ends."""


class StoredHolder(NamedTuple):
    """The fields of a holder that the auditor compares with the holder's events."""

    id: str
    token: int
    mode: str
    limit: int
    owner: str
    until_us: int


class StoredLock(NamedTuple):
    """A resource's confirmed holders, including expired ones that the store has not removed."""

    holders: Sequence[StoredHolder]
    token: int | None = None
    """The store's upper bound of the tokens issued so far, unless its event stream keeps that."""
    is_session_bound: bool = False
    """Whether a holder vanishes without an event when its session ends."""


def stored_holders(claimants: Iterable[Claimant]) -> list[StoredHolder]:
    """Return the confirmed holders among `claimants`."""
    return [
        StoredHolder(
            each.id, each.token, each.mode.value, each.limit, each.owner, to_us(each.until)
        )
        for each in claimants
        if each.state is ClaimState.HELD and each.token
    ]


UNREADABLE = StoredHolder("unreadable", 0, "", 0, "(unreadable)", 0)
"""Stands for the holders of a resource whose stored data Concord cannot have written."""
PARSE_ERRORS = (ValueError, KeyError, TypeError, OverflowError)


class LockEventSource(Protocol):
    """Reads the lock events, such as grants and releases, that one store has recorded.

    Every method may raise StoreUnavailable or OutcomeUnknown.
    """

    alias: str
    shards: int

    def shard_of(self, resource: Resource) -> int:
        """Return the number, from 0, of the event stream (shard) that holds this lock's events."""

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, LockEventPage]:
        """Return a page of lock events for each stream (shard) that is a key of `after`.

        `after` maps each shard to the position of the last event that the caller has imported. A
        page repeats that event, followed by up to `limit` newer ones. If the repeated event matches
        the imported copy, the caller knows that the stream has lost no event since.
        """

    def live(self) -> Iterable[Resource]:
        """Return every resource that has a holder or a waiter. Idle resources may be included."""

    def stored(self, resources: Sequence[Resource]) -> Sequence[StoredLock]:
        """Return each resource's holders, in order. This is cheaper than `snapshots`."""

    def snapshots(self, resources: Sequence[Resource]) -> Sequence[LockSnapshot]:
        """Return the current holders and waiters of each lock, omitting unreadable locks."""
