"""Decides from a store's mark whether the store or the coordinator went back in time. Does no I/O.

A mark is a time in microseconds that only rises. The observer saves each new mark as `offered`,
writes it to the store, and then saves it as `confirmed`. Wherever that is interrupted, the store's
mark lies between the two. A lower mark means that the store has lost writes, and a higher one that
the coordinator's database has.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import NamedTuple

from coordination.base.observer.losses.reports import LossKind

UNKNOWN = "?"
"""Stands for a part of an identity that the server withholds."""


class MarkReading(NamedTuple):
    """The mark that a store has, or 0 if it has none."""

    mark: int
    identity: str = ""
    """Words, of which some change when a copy replaces the database. Empty for other stores."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MarkState:
    """What the coordinator's database remembers of one mark. The fields are stored as JSON."""

    name: str
    """The mark's name in the store."""
    address: str
    identity: str = ""
    offered: int = 0
    confirmed: int = 0
    moved: int = 0
    """The first mark after the settings pointed the store at an unrelated server, or 0."""


def find_loss(
    state: MarkState, found: MarkReading, *, address: str, watched_since: int
) -> LossKind | None:
    """Return how a store has lost data, or None if nothing shows that it has."""
    if _has_moved(state, found, address):
        return None
    if found.mark < state.confirmed:
        return LossKind.WENT_BACK if found.mark else LossKind.EMPTIED
    # No mark vouches for the writes that a database accepted while no observer ran.
    is_copy = _identities_differ(state.identity, found.identity)
    return LossKind.REPLACED if is_copy and state.offered < watched_since else None


def offer(state: MarkState, found: MarkReading, *, address: str, mark: int) -> MarkState:
    """Return the state to save before `mark` is written to the store."""
    return replace(
        state,
        address=address,
        identity=found.identity,
        offered=mark,
        confirmed=found.mark,
        moved=mark if _has_moved(state, found, address) else state.moved,
    )


def _identities_differ(saved: str, found: str) -> bool:
    """Compare the parts that both have, so that changed privileges do not look like a copy."""
    parts = zip(saved.split(), found.split(), strict=False)
    return any(old != new and UNKNOWN not in (old, new) for old, new in parts)


def _has_moved(state: MarkState, found: MarkReading, address: str) -> bool:
    """Return whether the settings name another server, which is no copy of the previous one."""
    return address != state.address and found.mark < max(1, state.moved)
