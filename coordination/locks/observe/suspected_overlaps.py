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
    """A lock grant that was made while conflicting holders still appeared to hold the lock.

    The overlap may not be real: ZooKeeper may already have removed those holders, without an event,
    because their sessions had ended. The field names are stored as JSON keys.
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
    """Return the suspected overlaps of lock holders that `event` proves to be real.

    If the event shows that an earlier holder still held the lock, each overlap that involves that
    holder is updated in place. An overlap is proved when its `needed` count reaches 0.
    """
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
    """Return the suspected overlaps of lock holders that later events could still prove to be real.

    Only events of the lock's remaining holders, `holder_ids`, can do that. If several overlaps have
    the same remaining holders and `needed` count, only the first is kept. Otherwise one dead holder
    would make the list grow with every later grant.
    """
    by_proof: dict[tuple[frozenset[str], int], SuspectedOverlap] = {}
    for each in suspected:
        left = [id_ for id_ in each.holder_ids if id_ in holder_ids]
        if 0 < each.needed <= len(left):
            proof = frozenset(left), each.needed
            by_proof.setdefault(proof, SuspectedOverlap(each.grant, left, each.needed))
    return list(by_proof.values())


def _proves_presence(event: StoreEvent) -> bool:
    """Return whether the event proves that its lock holder's ZooKeeper node still existed.

    That is true of events that the store writes together with an update or deletion of the node.
    """
    if event.kind == "lock.expired":
        return event.data.get("reason") != SESSION_ENDED
    return event.kind in ("lock.renewed", "lock.released", "lock.forced")
