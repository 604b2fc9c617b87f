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
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any

from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import from_us
from coordination.locks.core.types import ClaimState, LockMode
from coordination.locks.observe.record_state import (
    FormerHolder,
    LockRecordState,
    RecordedHolder,
    RecordedWaiter,
)

OBJECT = "lock"
"""The value of the `object` column for events of locks, semaphores, elections and barriers.

The `name` of such an event is the key of the `LockRecord` that the event updates.
"""
RESYNCED = "lock.resynced"
"""The type of an event that carries a lock's full state, to make up for lost events."""

HOLD_TIMES_MAX = 50
"""How many recent durations of holding a lock are kept, to compute their 95th percentile."""
FORMER_HOLDERS_MAX = 8

RELEASED, EXPIRED, FORCED, UNSEEN = "released", "expired", "forced", "unseen"
_ENDINGS = {"lock.released": RELEASED, "lock.expired": EXPIRED, "lock.forced": FORCED}
_UNCHANGED = ("lock.renewed", "lock.release_refused")


def key_of(store: str, kind: str, name: str) -> str:
    """Return the `LockRecord` key of a lock, semaphore, election or barrier.

    The events of that object have this key as their `name`.
    """
    return f"{store} {kind} {name}"


@dataclass(frozen=True, slots=True, kw_only=True)
class _EventData:
    """An event with the fields that all lock events share."""

    at: datetime
    kind: str
    id: str
    token: int
    data: Mapping[str, Any]


def apply(record: LockRecordState | None, event: StoreEvent, seq: int = 0) -> LockRecordState:
    """Return a lock's record updated with `event`. Pass `record=None` for the lock's first event.

    `seq` is the event's sequence number in the feed of changes that the dashboard follows, or 0 if
    it has none.
    """
    before = record or LockRecordState(
        key=event.name, changed_at=event.at, version=event.version - 1, era=event.era
    )
    feed_seq = max(seq, before.feed_seq)
    if event.version <= before.version:
        return replace(before, feed_seq=feed_seq)
    skipped = event.version > before.version + 1 or event.era != before.era
    known = replace(before, gap=True) if skipped else before
    try:
        after = _HANDLERS.get(event.kind, _ignore)(known, _event_data(event))
    except (KeyError, TypeError, ValueError, OverflowError):
        after = replace(known, gap=True)
    return replace(
        after,
        version=event.version,
        feed_seq=feed_seq,
        era=event.era,
        changed_at=before.changed_at if event.kind in _UNCHANGED else _changed_at(event),
    )


def fold(
    events: Iterable[StoreEvent], record: LockRecordState | None = None
) -> LockRecordState | None:
    """Apply a lock's events to `record` in version order, and return the lock's resulting state."""
    for event in events:
        record = apply(record, event)
    return record


def end_reason(event: StoreEvent, holder: RecordedHolder) -> str:
    """Return how a holder's grant ended, given the event that removed the holder."""
    if event.kind in _ENDINGS and event.data.get("id") == holder.id:
        return _ENDINGS[event.kind]
    return EXPIRED if holder.until <= event.at else UNSEEN


def _changed_at(event: StoreEvent) -> datetime:
    changed_at = event.data.get("changed_at")
    return datetime.fromisoformat(changed_at) if isinstance(changed_at, str) else event.at


def _event_data(event: StoreEvent) -> _EventData:
    data = event.data
    return _EventData(
        at=event.at,
        kind=event.kind,
        id=data.get("id") or "",
        token=int(data.get("token") or 0),
        data=data,
    )


def _ignore(record: LockRecordState, _event_data: _EventData) -> LockRecordState:
    return record


def _requester_fields(change: _EventData) -> dict[str, Any]:
    requester = change.data.get("who", change.data)
    return {
        "id": change.id,
        "mode": change.data["mode"],
        "limit": change.data.get("limit", 1),
        "owner": requester["owner"],
        "context": requester.get("context", ""),
        "node": requester.get("node", ""),
        "metadata": requester.get("metadata") or {},
    }


def _waiting(record: LockRecordState, change: _EventData) -> LockRecordState:
    waiter = RecordedWaiter(since=change.at, **_requester_fields(change))
    others = record.without_waiter(change.id)
    return replace(others, waiters=(*others.waiters, waiter))


def _handed(record: LockRecordState, change: _EventData) -> LockRecordState:
    return _add_holder(record, change, ClaimState.HANDED)


def _granted(record: LockRecordState, change: _EventData) -> LockRecordState:
    return _add_holder(record, change, ClaimState.HELD)


def _add_holder(record: LockRecordState, change: _EventData, state: ClaimState) -> LockRecordState:
    claim, waiter = record.holder(change.id), record.waiter(change.id)
    requested_at: datetime | None = change.at
    if claim is not None:
        waited_ms = claim.waited_ms
        requested_at = (
            None if waited_ms is None else claim.since - timedelta(milliseconds=waited_ms)
        )
    elif waiter is not None:
        requested_at = waiter.since
    elif state is ClaimState.HANDED:
        requested_at = None  # The request waited, but its lock.waiting event is missing.
    holder = RecordedHolder(
        **_requester_fields(change),
        state=state.value,
        token=change.token,
        since=change.at,
        until=from_us(change.data["until"]),
        waited_ms=None if requested_at is None else _between_ms(requested_at, change.at),
    )
    if record.gap and holder.mode == LockMode.EXCLUSIVE:
        # The grant is exclusive, so all earlier holders are gone.
        record = _remove_holders(
            record, [each for each in record.holders if each.id != change.id], change
        )
        if claim is None and waiter is None and state is ClaimState.HELD:
            # The lock was granted without a handover, so the queue was empty.
            record = replace(record, waiters=(), gap=False)
    updated = record.without_waiter(change.id).with_holder(holder)
    return replace(updated, token=max(record.token, change.token))


def _renewed(record: LockRecordState, change: _EventData) -> LockRecordState:
    holder = record.holder(change.id)
    if holder is None:
        return replace(record, gap=True)
    return record.with_holder(
        replace(
            holder,
            until=from_us(change.data["until"]),
            renewed_at=change.at,
            renewals=holder.renewals + 1,
        )
    )


def _grant_ended(record: LockRecordState, change: _EventData) -> LockRecordState:
    holder = record.holder(change.id)
    if holder is None:
        return replace(record, gap=True)
    return _remove_holders(record, [holder], change, how=_ENDINGS[change.kind])


def _remove_holders(
    record: LockRecordState, gone: Iterable[RecordedHolder], change: _EventData, how: str = ""
) -> LockRecordState:
    """Return the lock's record with the holders in `gone` removed.

    Also record who each holder was, how long it held the lock and how its grant ended. This is
    skipped for a waiter that was offered the lock but never confirmed it.
    """
    for holder in gone:
        record = replace(
            record, holders=tuple(each for each in record.holders if each is not holder)
        )
        if holder.state != ClaimState.HELD:
            continue  # An unconfirmed handover does not count as a grant.
        held_ms = _between_ms(holder.since, min(change.at, holder.until))
        former = FormerHolder(id=holder.id, token=holder.token, owner=holder.owner)
        record = replace(
            record,
            last_end=how or (EXPIRED if holder.until <= change.at else UNSEEN),
            held_ms=(*record.held_ms, held_ms)[-HOLD_TIMES_MAX:],
            former=(*record.former, former)[-FORMER_HOLDERS_MAX:],
        )
    return record


def _gave_up(record: LockRecordState, change: _EventData) -> LockRecordState:
    holder = record.holder(change.id)
    if holder is not None and holder.state == ClaimState.HANDED:
        # The process that recorded this event did not know about the handover.
        record = _remove_holders(record, [holder], change)
    return record.without_waiter(change.id)


def _revoke_asked(record: LockRecordState, change: _EventData) -> LockRecordState:
    holder = record.holder(change.id)
    if holder is None:
        return replace(record, gap=True)
    details = change.data.get("said", change.data)
    return record.with_holder(
        replace(
            holder,
            revoked_at=from_us(change.data["at_latest"]),
            revoke_reason=details.get("reason") or "",
        )
    )


def _resynced(record: LockRecordState, change: _EventData) -> LockRecordState:
    from_snapshot = {each["id"]: RecordedHolder.from_json(each) for each in change.data["holders"]}
    gone = [each for each in record.holders if each.id not in from_snapshot]
    remaining = _remove_holders(record, gone, change)
    return replace(
        remaining,
        last_end=change.data.get("last_end", remaining.last_end),
        held_ms=tuple(change.data.get("held_ms", remaining.held_ms)),
        former=tuple(FormerHolder(**each) for each in change.data["former"])
        if "former" in change.data
        else remaining.former,
        holders=tuple(
            _merge_holder(record.holder(each.id), each) for each in from_snapshot.values()
        ),
        waiters=tuple(map(RecordedWaiter.from_json, change.data["waiters"])),
        token=max([record.token, change.token, *(each.token for each in from_snapshot.values())]),
        gap=bool(change.data.get("gap")),
    )


def _merge_holder(known: RecordedHolder | None, from_snapshot: RecordedHolder) -> RecordedHolder:
    """Return a lock holder from a store snapshot, completed with details from earlier events.

    Those details, such as the renewal count and the wait time, come from `known`. They are used
    only if `known` has the same token and state.
    """
    if known is None or (known.token, known.state) != (from_snapshot.token, from_snapshot.state):
        return from_snapshot
    return replace(
        from_snapshot,
        renewed_at=from_snapshot.renewed_at or known.renewed_at,
        renewals=max(from_snapshot.renewals, known.renewals),
        waited_ms=known.waited_ms if from_snapshot.waited_ms is None else from_snapshot.waited_ms,
        revoke_reason=from_snapshot.revoke_reason or known.revoke_reason,
    )


def _between_ms(start: datetime, end: datetime) -> int:
    # Round down, so that a request never appears to have started earlier than it did.
    return max(0, (end - start) // timedelta(milliseconds=1))


_HANDLERS: dict[str, Callable[[LockRecordState, _EventData], LockRecordState]] = {
    "lock.waiting": _waiting,
    "lock.handed": _handed,
    "lock.granted": _granted,
    "lock.renewed": _renewed,
    "lock.released": _grant_ended,
    "lock.expired": _grant_ended,
    "lock.forced": _grant_ended,
    "lock.gave_up": _gave_up,
    "lock.revoke_asked": _revoke_asked,
    RESYNCED: _resynced,
}
