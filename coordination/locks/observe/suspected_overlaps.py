"""Decides whether an apparent overlap of ZooKeeper lock holders was real. It does no I/O.

ZooKeeper removes a holder whose session has ended without recording an event. The next holder's
grant can therefore precede the event that reports the removal. Such an overlap is a violation only
if a later event proves that the earlier holder was still there.
"""

from collections.abc import Container, Iterable
from dataclasses import dataclass
from typing import Any

from coordination.kernel.events import StoreEvent
from coordination.locks.core.events import SESSION_ENDED


@dataclass(slots=True)
class SuspectedOverlap:
    """A grant that conflicts with holders whose sessions may have ended before it.

    The field names are stored as JSON keys.
    """

    grant: dict[str, Any]
    """The new holder, as the fields of an `AuditedHold`."""
    holder_ids: list[str]
    """The conflicting holders that are not yet known to have been present or absent."""
    needed: int
    """How many of them must prove to have been present for the grant to be a violation."""


def confirmed_by(
    event: StoreEvent, suspected: Iterable[SuspectedOverlap]
) -> list[SuspectedOverlap]:
    """Update the suspected overlaps with `event`, and return those that it proves to be real."""
    if not _proves_presence(event):
        return []
    holder_id = event.data["id"]
    affected = [each for each in suspected if holder_id in each.holder_ids]
    for each in affected:
        each.holder_ids.remove(holder_id)
        each.needed -= 1
    return [each for each in affected if each.needed == 0]


def undecided(
    suspected: Iterable[SuspectedOverlap], holder_ids: Container[str]
) -> list[SuspectedOverlap]:
    """Return the suspected overlaps that the lock's remaining holders can still confirm.

    Of those that need the same proof, only the first is kept. Otherwise every grant that follows a
    dead holder would add an entry.
    """
    by_proof: dict[tuple[frozenset[str], int], SuspectedOverlap] = {}
    for each in suspected:
        left = [id_ for id_ in each.holder_ids if id_ in holder_ids]
        if 0 < each.needed <= len(left):
            proof = frozenset(left), each.needed
            by_proof.setdefault(proof, SuspectedOverlap(each.grant, left, each.needed))
    return list(by_proof.values())


def _proves_presence(event: StoreEvent) -> bool:
    """Return whether the store recorded the event while it changed or deleted the holder's node."""
    if event.kind == "lock.expired":
        return event.data.get("reason") != SESSION_ENDED
    return event.kind in ("lock.renewed", "lock.released", "lock.forced")
