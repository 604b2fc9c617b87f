"""Computes a lock's record (its holders and waiters) from its events. It does no I/O.

`apply` takes events in version order and ignores versions that it has already applied. Old events
are pruned, so the first event may have any version; the lock is assumed to be free before it.

The record's `gap` flag means that events seem to be missing. It is set by a release from an unknown
holder, a skipped version, or a change of `era` (a counter that increases when a store loses
events), for example. A snapshot (`lock.resynced`) or an uncontended exclusive grant clears the
flag, because either one shows the lock's full state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from itertools import takewhile
from operator import attrgetter
from typing import Any

from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import checked_us, iso_to_us
from coordination.locks.core.events import TIMED_OUT
from coordination.locks.core.types import ClaimState, LockMode
from coordination.locks.observe.record_state import (
    FormerHolder,
    LockRecordState,
    RecordedHolder,
    RecordedWaiter,
    WaiterTimeouts,
)

OBJECT = "lock"
"""The value of the `object` column for events of locks, semaphores, elections and barriers.

The `name` of such an event is the key of the `LockRecord` that the event updates.
"""
RESYNCED = "lock.resynced"
"""The type of an event that carries a lock's full state, to make up for lost events."""

RELEASED, EXPIRED, FORCED, UNSEEN = "released", "expired", "forced", "unseen"
_ENDINGS = {"lock.released": RELEASED, "lock.expired": EXPIRED, "lock.forced": FORCED}
_UNCHANGED = ("lock.renewed", "lock.release_refused")
_HELD, _HANDED = ClaimState.HELD.value, ClaimState.HANDED.value


def key_of(store: str, kind: str, name: str) -> str:
    """Return the `LockRecord` key of a lock, semaphore, election or barrier.

    The events of that object have this key as their `name`.
    """
    return f"{store} {kind} {name}"


@dataclass(slots=True)
class GrantChange:
    """The latest state of a grant that a batch of events started, changed or ended."""

    holder: RecordedHolder
    is_new: bool = False
    """Whether an event of this batch started the grant."""
    ending: StoreEvent | None = None
    """The event that ended the grant, if any."""

    @property
    def end_reason(self) -> str:
        """How the grant ended, or an empty string if it has not."""
        return "" if self.ending is None else _end_reason(self.ending, self.holder)


GrantChanges = dict[tuple[str, int], GrantChange]
"""Changed grants, by the lock's key and the grant's fencing token."""


def new_record(first: StoreEvent) -> LockRecordState:
    """Return the record of a free lock, to which the lock's `first` event can be applied."""
    return LockRecordState(
        key=first.name, changed_us=first.at_us, version=first.version - 1, era=first.era
    )


def apply(record: LockRecordState, event: StoreEvent, grants: GrantChanges) -> None:
    """Update a lock's record with `event`, and add the grants that it changes to `grants`."""
    if event.seq > record.feed_seq:
        record.feed_seq = event.seq
        if event.version <= record.version and event.at_us > record.changed_us:
            record.version, record.gap = event.version - 1, True  # The store went back in time.
    if event.version <= record.version:
        return
    era = event.era
    if event.version > record.version + 1 or era != record.era:
        record.gap, record.era = True, era
    record.version = event.version
    if event.kind not in _UNCHANGED:
        record.changed_us = event.at_us
    try:
        _HANDLERS.get(event.kind, _ignore)(record, event, grants)
    except AttributeError, KeyError, TypeError, ValueError, OverflowError:
        record.gap = True


def fold(
    events: Iterable[StoreEvent], record: LockRecordState | None = None
) -> LockRecordState | None:
    """Apply a lock's events in version order to `record`, or to a new record, and return it."""
    for event in events:
        record = record or new_record(event)
        apply(record, event, {})
    return record


# Each handler reads all that it needs from the event before it changes holders or waiters, so
# that a malformed event leaves them as they are.


def _ignore(_record: LockRecordState, _event: StoreEvent, _grants: GrantChanges) -> None:
    pass


def _request_fields(
    event: StoreEvent,
) -> tuple[str, str, int, str, str, str, Mapping[str, Any], int]:
    """Extract the positional arguments for a `RecordedRequest` from a lock event."""
    data = event.data
    requester = data.get("who", data)
    return (
        data.get("id") or "",
        data["mode"],
        data.get("limit", 1),
        requester["owner"],
        requester.get("context", ""),
        requester.get("node", ""),
        requester.get("metadata") or {},
        event.at_us,
    )


def _waiting(record: LockRecordState, event: StoreEvent, _grants: GrantChanges) -> None:
    waiter = RecordedWaiter(*_request_fields(event))
    record.waiters.pop(waiter.id, None)
    record.waiters[waiter.id] = waiter


def _add_holder(record: LockRecordState, event: StoreEvent, grants: GrantChanges) -> None:
    state = _HELD if event.kind == "lock.granted" else _HANDED
    token, until_us = int(event.data.get("token") or 0), checked_us(event.data["until"])
    holder = RecordedHolder(*_request_fields(event), state, token, until_us)
    claim, waiter = record.holders.pop(holder.id, None), record.waiters.pop(holder.id, None)
    if claim is not None:
        if (requested_us := claim.requested_us) is not None:
            holder.waited_ms = _between_ms(requested_us, event.at_us)
        if claim.token != token:
            _end_grant(record, claim, event, grants)
    elif waiter is not None:
        holder.waited_ms = _between_ms(waiter.since_us, event.at_us)
    elif state == _HELD:
        holder.waited_ms = 0  # For a handover it stays unknown: the lock.waiting event is missing.
    if record.gap and holder.mode == LockMode.EXCLUSIVE:
        # The grant is exclusive, so all earlier holders are gone.
        for earlier in record.holders_by_token():
            _remove_holder(record, earlier, event, grants)
        if claim is None and waiter is None and state == _HELD:
            # The lock was granted without a handover, so the queue was empty.
            record.waiters.clear()
            record.gap = False
    if holder.mode == LockMode.PERMIT:
        # A semaphore that grants permits is only busy. A new reader, though, helps no writer.
        for other in takewhile(attrgetter("timeouts"), record.holders.values()):  # oldest first
            other.timeouts = None
    record.holders[holder.id] = holder
    record.token = max(record.token, token)
    if state == _HELD:
        grants[record.key, token] = GrantChange(holder, claim is None or claim.state != _HELD)


def _known_holder(record: LockRecordState, event: StoreEvent) -> RecordedHolder:
    """Return the lock holder that the event is about.

    Raises KeyError if `record` has no such holder. `apply` then marks the record as missing events.
    """
    return record.holders[event.data.get("id") or ""]


def _renewed(record: LockRecordState, event: StoreEvent, grants: GrantChanges) -> None:
    holder = _known_holder(record, event)
    holder.until_us = checked_us(event.data["until"])
    holder.renewed_us = event.at_us
    holder.renewals += 1
    _update_grant(record, holder, grants)


def _grant_ended(record: LockRecordState, event: StoreEvent, grants: GrantChanges) -> None:
    _remove_holder(record, _known_holder(record, event), event, grants)


def _remove_holder(
    record: LockRecordState, holder: RecordedHolder, event: StoreEvent, grants: GrantChanges
) -> None:
    """Remove a holder, and record who it was, how long it held the lock and how its grant ended."""
    del record.holders[holder.id]
    if holder.state != _HELD:
        return  # An unconfirmed handover does not count as a grant.
    record.last_end = _end_reason(event, holder)
    record.held_ms.append(_between_ms(holder.since_us, min(event.at_us, holder.until_us)))
    record.former.append(FormerHolder(holder.id, holder.token, holder.owner))
    _end_grant(record, holder, event, grants)


def _end_reason(event: StoreEvent, holder: RecordedHolder) -> str:
    return _ENDINGS.get(event.kind) or (EXPIRED if holder.until_us <= event.at_us else UNSEEN)


def _update_grant(record: LockRecordState, holder: RecordedHolder, grants: GrantChanges) -> None:
    if holder.state == _HELD:
        grants[record.key, holder.token] = GrantChange(holder)


def _end_grant(
    record: LockRecordState, holder: RecordedHolder, event: StoreEvent, grants: GrantChanges
) -> None:
    change = grants.get((record.key, holder.token))
    if change is not None and change.holder is holder:
        change.ending = event
    elif holder.state == _HELD:
        grants[record.key, holder.token] = GrantChange(holder, ending=event)


def _gave_up(record: LockRecordState, event: StoreEvent, _grants: GrantChanges) -> None:
    id_ = event.data.get("id") or ""
    holder = record.holders.get(id_)
    if holder is not None and holder.state == _HANDED:
        # The process that recorded this event did not know about the handover.
        del record.holders[id_]
    record.waiters.pop(id_, None)
    if event.data.get("reason") == TIMED_OUT:
        at_ms = event.at_us // 1_000
        for each in record.holders.values():
            before = each.timeouts or WaiterTimeouts(count=0, first_ms=at_ms, last_ms=at_ms)
            each.timeouts = {**before, "count": before["count"] + 1, "last_ms": at_ms}


def _revoke_asked(record: LockRecordState, event: StoreEvent, grants: GrantChanges) -> None:
    holder = _known_holder(record, event)
    reason = event.data.get("said", event.data).get("reason") or ""
    holder.revoked_us, holder.revoke_reason = checked_us(event.data["at_latest"]), reason
    _update_grant(record, holder, grants)


def _resynced(record: LockRecordState, event: StoreEvent, grants: GrantChanges) -> None:
    data = event.data
    if isinstance(changed_at := data.get("changed_at"), str):
        record.changed_us = iso_to_us(changed_at)
    holders = {each["id"]: RecordedHolder.from_json(each) for each in data["holders"]}
    waiters = {each["id"]: RecordedWaiter.from_json(each) for each in data["waiters"]}
    token = max(record.token, int(data.get("token") or 0), *(h.token for h in holders.values()))
    former = [FormerHolder(**each) for each in data.get("former", ())]
    held_ms = list(data.get("held_ms", ()))
    for known in record.holders_by_token():
        if known.id not in holders:
            _remove_holder(record, known, event, grants)
        elif known.token != holders[known.id].token:
            _end_grant(record, known, event, grants)
        elif known.state == holders[known.id].state:
            _complete_holder(holders[known.id], known)
    for holder in holders.values():
        _update_grant(record, holder, grants)
    record.holders, record.waiters, record.token = holders, waiters, token
    record.last_end, record.gap = data.get("last_end", record.last_end), bool(data.get("gap"))
    # Only a snapshot that replaces pruned events has these.
    if "held_ms" in data:
        record.held_ms.clear()
        record.held_ms.extend(held_ms)
    if "former" in data:
        record.former.clear()
        record.former.extend(former)


def _complete_holder(holder: RecordedHolder, known: RecordedHolder) -> None:
    """Fill in the details that `holder` lacks because it was built from a snapshot of the lock.

    The details, such as the wait time, come from `known`: the same holder as built from events.
    """
    holder.renewed_us = holder.renewed_us or known.renewed_us
    holder.renewals = max(holder.renewals, known.renewals)
    holder.waited_ms = known.waited_ms if holder.waited_ms is None else holder.waited_ms
    holder.revoke_reason = holder.revoke_reason or known.revoke_reason
    holder.timeouts = holder.timeouts or known.timeouts


def _between_ms(start_us: int, end_us: int) -> int:
    # Round down, so that a request never appears to have started earlier than it did.
    return (end_us - start_us) // 1_000 if end_us > start_us else 0


_HANDLERS: dict[str, Callable[[LockRecordState, StoreEvent, GrantChanges], None]] = {
    "lock.waiting": _waiting,
    "lock.handed": _add_holder,
    "lock.granted": _add_holder,
    "lock.renewed": _renewed,
    "lock.released": _grant_ended,
    "lock.expired": _grant_ended,
    "lock.forced": _grant_ended,
    "lock.gave_up": _gave_up,
    "lock.revoke_asked": _revoke_asked,
    RESYNCED: _resynced,
}
