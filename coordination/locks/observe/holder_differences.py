"""Decides how a lock in its store differs from the lock's audited events. It does no I/O.

The auditor derives a lock's *state* from its events, and takes a *reading* of the lock from its
store. The store is ahead of the events, so a difference between the two goes through three steps:

1. `find_difference` compares the reading with the state.
2. `explain` removes the parts that each later event accounts for.
3. `report_difference` handles what is left once all events from before the reading are checked.
   An unexpected holder is a violation. An absent holder or a fallen token is a loss of data.

Holders are compared one by one, so a busy lock needs no atomic snapshot: each stored holder must
appear in the events at some time, and each absent holder must get an event that ends its grant.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from coordination.kernel.events import StoreEvent
from coordination.kernel.text_sanitizer import printable
from coordination.kernel.violations import Finding
from coordination.locks.observe.checker import (
    IDS_REMEMBERED,
    AuditedHold,
    LockAuditState,
    LockViolationKind,
)
from coordination.locks.observe.projection import RESYNCED
from coordination.locks.stores.event_source import StoredHolder, StoredLock

ROUNDING_US: Final = 1_000
"""How far the end of a lease may differ between the store and the events."""


@dataclass(slots=True, kw_only=True)
class LockDifference:
    """The parts of a reading that the lock's events have not explained yet. False if none are."""

    stored: StoredLock
    """The reading."""
    unexpected: list[StoredHolder]
    """The holders in the store that match no grant in the events."""
    absent: set[str]
    """The ids of the holders that the events show, but the store lacks."""
    fallen_token: int
    """The last fencing token in the events if the store's is lower, or else 0."""
    era: int
    """The generation of the event stream at the reading. It rises when events are lost."""
    was_known: bool
    """Whether the state listed every holder at the reading. After lost events it may not."""
    recorded: set[str]
    """The ids of the holders that the events showed at the reading."""

    def __bool__(self) -> bool:
        if not self.was_known:
            return True  # so that `report_difference` can confirm that the state is complete again
        return bool(self.unexpected or self.absent or self.fallen_token)


def find_difference(state: LockAuditState, stored: StoredLock, *, now_us: int) -> LockDifference:
    """Compare a lock's state with a later reading from its store."""
    absent: set[str] = set()
    if not stored.is_session_bound:  # otherwise a holder may vanish without an event
        stored_ids = {holder.id for holder in stored.holders}
        absent.update(state.missing_from(stored_ids, now_us=now_us))
    has_token_fallen = stored.token is not None and stored.token < state.token
    return LockDifference(
        stored=stored,
        unexpected=_unexpected_holders(state, stored.holders),
        absent=absent,
        fallen_token=state.token if has_token_fallen else 0,
        era=state.era,
        was_known=state.known,
        recorded={holder_id for holder_id, hold in state.holds.items() if hold.effective},
    )


def explain(difference: LockDifference, state: LockAuditState, event: StoreEvent) -> bool:
    """Remove what `event` explains from `difference`. Return whether nothing is left.

    `state` must already include the event.
    """
    has_become_incomplete = difference.was_known and not state.known
    if state.era != difference.era or has_become_incomplete:
        return True  # The explanation may be among the lost events.
    # A snapshot copies the store, damage included. It can only stand in for events that were lost.
    is_snapshot = event.kind == RESYNCED
    if not is_snapshot or not difference.was_known:
        difference.unexpected = _unexpected_holders(state, difference.unexpected)
        difference.absent.discard(event.data.get("id", ""))
    return not difference


def report_difference(difference: LockDifference, state: LockAuditState) -> list[Finding]:
    """Return the violation in a difference that no event explains, and note losses in `state`."""
    _record_losses(difference, state)
    if not difference.was_known and not difference.unexpected:
        state.known = True  # the store has no holder that the state lacks
    disputed = _disputed_holders(difference)
    if not disputed:
        return []
    # Remember these holders, so that the next reading does not report them again.
    disputed_ids = state.disputed_ids + [holder.id for holder in disputed]
    ids_max = IDS_REMEMBERED + len(difference.stored.holders)
    state.disputed_ids = disputed_ids[-ids_max:]
    state.found += 1
    return [_violation(difference, state, disputed)]


def _record_losses(difference: LockDifference, state: LockAuditState) -> None:
    """Note whether the store has lost data, and remove that data from `state` too."""
    if difference.absent or difference.fallen_token:
        state.lost["locks"] = 1
    for holder_id in difference.absent:
        state.holds.pop(holder_id, None)
    if difference.fallen_token == state.token:
        state.token = 0  # The next grant is still checked against `state.floor`.


def _disputed_holders(difference: LockDifference) -> list[StoredHolder]:
    """Return the unexpected holders that must have been changed or added outside Concord."""
    if difference.was_known:
        return difference.unexpected
    # The grant of any other holder may be among the lost events.
    return [holder for holder in difference.unexpected if holder.id in difference.recorded]


def _violation(
    difference: LockDifference, state: LockAuditState, disputed: Sequence[StoredHolder]
) -> Finding:
    first = disputed[0]
    how = "changed" if first.id in difference.recorded else "added"
    recorded_holds = [hold for hold in state.holds.values() if hold.effective]
    return Finding(
        key=state.key,
        ordinal=state.found,
        kind=LockViolationKind.STRAYED,
        sentence=f"the store has the holder {first.owner!r} (token {first.token}), which "
        f"matches no recorded grant: it was {how} outside Concord",
        evidence={"store": _as_evidence(disputed), "events": _as_evidence(recorded_holds)},
    )


def _unexpected_holders(
    state: LockAuditState, holders: Sequence[StoredHolder]
) -> list[StoredHolder]:
    """Return the `holders` that were not reported before, and match no grant in `state`."""
    return [
        holder
        for holder in holders
        if holder.id not in state.disputed_ids and not _matches(holder, state.holds.get(holder.id))
    ]


def _matches(stored: StoredHolder, hold: AuditedHold | None) -> bool:
    return (
        hold is not None
        and hold.token == stored.token
        and hold.mode == stored.mode
        and hold.limit == stored.limit
        and abs(hold.until_us - stored.until_us) <= ROUNDING_US
        # The event log replaces characters that PostgreSQL cannot store.
        and (hold.owner == stored.owner or not stored.owner.isprintable())
    )


def _as_evidence(holders: Sequence[StoredHolder | AuditedHold]) -> list[dict[str, object]]:
    return [
        {name: _escaped(getattr(holder, name)) for name in StoredHolder._fields}
        for holder in holders[:IDS_REMEMBERED]
    ]


def _escaped(value: object) -> object:
    return printable(value) if isinstance(value, str) else value
