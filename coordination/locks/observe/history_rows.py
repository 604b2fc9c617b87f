"""Derives the history rows of one lock event. The functions do no I/O and return JSON values.

The rows record grants, rejected releases, deadlocks and operator actions.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import timedelta
from typing import Any

from coordination.kernel.events import StoreEvent
from coordination.locks.core.types import ClaimState
from coordination.locks.observe import projection
from coordination.locks.observe.record_state import LockRecordState, RecordedHolder
from coordination.observing.interventions import intervention
from coordination.observing.projections import ProjectedEvent

VICTIM_EVENTS = ("lock.gave_up", "lock.released")
"""The types of event that can report a request that was aborted to break a deadlock.

Such a request normally leaves the wait queue (`lock.gave_up`). If it had just been handed the lock,
it releases the lock instead (`lock.released`).
"""
YOUNGEST = "youngest"
ACTIONS = {"lock.forced": "force_release", "lock.revoke_asked": "request_revoke"}


def grant_rows(step: ProjectedEvent) -> Iterator[dict[str, Any]]:
    """Yield a `LockGrant` row for each grant that this event started, renewed or ended."""
    before: LockRecordState | None = step.before
    after: LockRecordState = step.after
    held = before.holders if before is not None else ()
    if held == after.holders:
        return
    known = {each.token: each for each in held}
    remaining = {each.token for each in after.holders}
    for holder in held:
        if holder.token not in remaining and holder.state == ClaimState.HELD:
            yield _grant(after.key, holder, step.event)
    for holder in after.holders:
        if holder.state == ClaimState.HELD and known.get(holder.token) is not holder:
            yield _grant(after.key, holder)


def _grant(key: str, holder: RecordedHolder, ending: StoreEvent | None = None) -> dict[str, Any]:
    """Return the row of a grant. `ending` is the event that ended the grant, if any."""
    requested_at = None
    if holder.waited_ms is not None:
        requested_at = (holder.since - timedelta(milliseconds=holder.waited_ms)).isoformat()
    how = "" if ending is None else projection.end_reason(ending, holder)
    details = _details(ending) if ending is not None and how == projection.FORCED else {}
    return {
        "key": key,
        "request": holder.id,
        "token": holder.token,
        "mode": holder.mode,
        "owner": holder.owner,
        "context": holder.context,
        "asked_at": requested_at,
        "granted_at": holder.since.isoformat(),
        "until": holder.until.isoformat(),
        "renewals": holder.renewals,
        "ended_at": None if ending is None else ending.at.isoformat(),
        "ended": how,
        "actor": details.get("actor") or "",
        "reason": details.get("reason") or "",
    }


def refusal_rows(step: ProjectedEvent) -> Iterator[dict[str, Any]]:
    """Yield a `LockRefusal` row if the event is a release that the store rejected."""
    event, after = step.event, step.after
    if event.kind != "lock.release_refused":
        return
    id_ = event.data.get("id")
    former = next((each for each in reversed(after.former) if each.id == id_), None)
    token = former.token if former is not None else int(event.data.get("token") or 0)
    yield {
        "key": event.name,
        "at": event.at.isoformat(),
        "what": "release",
        "token": token,
        "newer": after.token if after.token > token > 0 else None,
        "owner": former.owner if former is not None else "",
    }


def deadlock_rows(step: ProjectedEvent) -> Iterator[dict[str, Any]]:
    """Yield a `LockDeadlock` row if the event reports that a wait was aborted by a deadlock."""
    deadlock = step.event.data.get("deadlock")
    if step.event.kind not in VICTIM_EVENTS or not isinstance(deadlock, Mapping):
        return
    before: LockRecordState | None = step.before
    id_ = step.event.data.get("id", "")
    victim = None if before is None else before.waiter(id_) or before.holder(id_)
    yield {
        "at": step.event.at.isoformat(),
        "cycle": deadlock.get("cycle") or [],
        "victim": victim.context if victim is not None else "",
        "rule": deadlock.get("rule") or YOUNGEST,
    }


def intervention_row(step: ProjectedEvent) -> dict[str, Any] | None:
    """Return the history row for an event that an operator's action caused, or else None.

    An action on several lock holders causes one event for each holder, but only the first event
    gets a row.
    """
    event = step.event
    details = _details(event)
    actor = details.get("actor") or event.actor
    if event.kind not in ACTIONS or not actor or _continues_previous_action(step):
        return None
    return intervention(
        step,
        actor=actor,
        action=ACTIONS[event.kind],
        name=event.name,
        reason=details.get("reason") or "",
    )


def _details(event: StoreEvent) -> Mapping[str, Any]:
    details = event.data.get("said", event.data)
    return details if isinstance(details, Mapping) else {}


def _continues_previous_action(step: ProjectedEvent) -> bool:
    """Return whether this event and the previous one come from the same operator action.

    A forced release or a revoke request causes one event for each holder of the lock.
    """
    before: LockRecordState | None = step.before
    if before is None:
        return False
    if step.event.kind == "lock.forced":
        return (before.last_end, before.changed_at) == (projection.FORCED, step.event.at)
    after: LockRecordState = step.after
    holder = after.holder(step.event.data.get("id", ""))
    return holder is not None and any(
        each.id != holder.id and each.revoked_at == holder.revoked_at for each in before.holders
    )
