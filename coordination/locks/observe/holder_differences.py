"""Decides how a lock in its store differs from the lock's audited events. It does no I/O.

Holders are compared one by one, so a busy lock needs no atomic snapshot: each stored holder must
appear in the events at some time, and each absent holder must get an event that ends its grant.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from coordination.kernel.events import StoreEvent
from coordination.kernel.violations import Finding
from coordination.locks.observe.checker import IDS_REMEMBERED, LockAuditState, LockViolationKind
from coordination.locks.observe.projection import RESYNCED
from coordination.locks.stores.event_source import StoredHolder, StoredLock

ROUNDING_US: Final = 1_000


@dataclass(slots=True)
class LockDifference:
    """The parts of a reading of one lock that its events have not explained yet."""

    stored: StoredLock
    unexpected: list[StoredHolder]
    absent: set[str]
    fallen_token: int
    """The token that the store had issued and has forgotten, or 0."""
    era: int
    was_known: bool
    recorded: set[str]

    def __bool__(self) -> bool:
        return bool(self.unexpected or self.absent or self.fallen_token or not self.was_known)


def find_difference(state: LockAuditState, stored: StoredLock, *, now_us: int) -> LockDifference:
    """Compare a lock's state with a later reading from its store."""
    recorded = {id_ for id_, hold in state.holds.items() if hold.effective}
    missing = state.missing_from({each.id for each in stored.holders}, now_us=now_us)
    absent = set() if stored.is_session_bound else set(missing)
    unexpected = [each for each in stored.holders if not _is_expected(state, each)]
    fallen = state.token if stored.token is not None and stored.token < state.token else 0
    return LockDifference(stored, unexpected, absent, fallen, state.era, state.known, recorded)


def explain(difference: LockDifference, state: LockAuditState, event: StoreEvent) -> bool:
    """Remove what `event` explains from `difference`. Return whether nothing is left."""
    if state.era != difference.era or (difference.was_known and not state.known):
        return True  # The explanation may be among the lost events.
    if event.kind != RESYNCED or not difference.was_known:
        difference.unexpected = [h for h in difference.unexpected if not _is_expected(state, h)]
        difference.absent.discard(event.data.get("id", ""))
    return not difference


def report_difference(difference: LockDifference, state: LockAuditState) -> list[Finding]:
    """Return the violation in a difference that no event explains, and note losses in `state`."""
    if difference.absent or difference.fallen_token:
        state.lost["locks"] = 1
    for id_ in difference.absent:
        state.holds.pop(id_, None)
    if difference.fallen_token == state.token:
        state.token = 0  # `floor` still guards the next grant.
    if not difference.was_known and not difference.unexpected:
        state.known = True
    # After a gap, a holder may have been granted in the lost events.
    holders = [
        each
        for each in difference.unexpected
        if difference.was_known or each.id in difference.recorded
    ]
    if not holders:
        return []
    ids = [*state.disputed_ids, *(each.id for each in holders)]
    state.disputed_ids = ids[-IDS_REMEMBERED - len(difference.stored.holders) :]
    state.found += 1
    first = holders[0]
    how = "changed" if first.id in difference.recorded else "added"
    recorded = [hold for hold in state.holds.values() if hold.effective]
    return [
        Finding(
            key=state.key,
            ordinal=state.found,
            kind=LockViolationKind.STRAYED,
            sentence=f"the store has the holder {first.owner!r} (token {first.token}), which "
            f"matches no recorded grant: it was {how} outside Concord",
            evidence={
                side: [
                    {name: _printable(getattr(each, name)) for name in StoredHolder._fields}
                    for each in listed[:IDS_REMEMBERED]
                ]
                for side, listed in (("store", holders), ("events", recorded))
            },
        )
    ]


def _is_expected(state: LockAuditState, stored: StoredHolder) -> bool:
    hold = state.holds.get(stored.id)
    return stored.id in state.disputed_ids or (
        hold is not None
        and (hold.token, hold.mode, hold.limit) == (stored.token, stored.mode, stored.limit)
        and abs(hold.until_us - stored.until_us) <= ROUNDING_US
        # The event log replaces characters that PostgreSQL cannot store.
        and (hold.owner == stored.owner or not stored.owner.isprintable())
    )


def _printable(value: object) -> object:
    return ascii(value) if isinstance(value, str) and not value.isprintable() else value
