"""Derives history rows from lock events. The functions do no I/O and return JSON values.

The rows record grants, rejected releases, deadlocks and operator actions. Where a function takes a
lock's record, it is the record before the event.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from coordination.base.observer.projections import sample_size
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import us_to_iso
from coordination.locks.observe import projection
from coordination.locks.observe.projection import GrantChange, GrantChanges
from coordination.locks.observe.record_state import LockRecordState, optional_iso

VICTIM_EVENTS = ("lock.gave_up", "lock.released")
"""The types of event that can report a request that was aborted to break a deadlock.

Such a request normally leaves the wait queue (`lock.gave_up`). If it had just been handed the lock,
it releases the lock instead (`lock.released`).
"""
YOUNGEST = "youngest"
REFUSED = "lock.release_refused"
SAMPLE_PERIOD_US = 10_000_000
"""A grant without a row is counted in the row of a grant from the same period of this length.

The dashboard's rate of grants is averaged over whole periods, so it stays exact.
"""


def grant_rows(grants: GrantChanges) -> list[dict[str, Any]]:
    """Return `LockGrant` rows for the grants in a batch of events, sorted by lock and token.

    To keep the history small, some routine grants get no row if there are many. A grant is routine
    if it was acquired and released within the batch, with no renewal or revoke request.

    Routine grants are grouped by lock and by time window (`SAMPLE_PERIOD_US`). In each group, the
    latest `sample_size()` grants get a row. The first of those rows counts the group's skipped
    grants in its `omitted` column.
    """
    omitted: dict[tuple[str, int], int] = {}
    routine: dict[tuple[str, int], list[int]] = defaultdict(list)
    for (key, token), grant in grants.items():
        if grant.is_new and grant.end_reason == projection.RELEASED:
            routine[key, grant.holder.since_us // SAMPLE_PERIOD_US].append(token)
        else:
            omitted[key, token] = 0
    size = sample_size(routine.values())
    for (key, _period), tokens in routine.items():
        sample = tokens[-size:]
        omitted.update({(key, token): 0 for token in sample})
        omitted[key, sample[0]] = len(tokens) - len(sample)
    return [
        _grant_row(key, grants[key, token], omitted[key, token]) for key, token in sorted(omitted)
    ]


def _grant_row(key: str, grant: GrantChange, omitted: int) -> dict[str, Any]:
    holder, ending, how = grant.holder, grant.ending, grant.end_reason
    details = _details(ending) if ending is not None and how == projection.FORCED else {}
    return {
        "key": key,
        "request": holder.id,
        "token": holder.token,
        "mode": holder.mode,
        "owner": holder.owner,
        "context": holder.context,
        "asked_at": optional_iso(holder.requested_us),
        "granted_at": us_to_iso(holder.since_us),
        "until": us_to_iso(holder.until_us),
        "renewals": holder.renewals,
        "ended_at": None if ending is None else us_to_iso(ending.at_us),
        "ended": how,
        "actor": details.get("actor") or "",
        "reason": details.get("reason") or "",
        "omitted": omitted,
    }


def refusal_row(record: LockRecordState, event: StoreEvent) -> dict[str, Any] | None:
    """Return a `LockRefusal` row if the event is a release that the store rejected."""
    if event.kind != REFUSED:
        return None
    id_ = event.data.get("id")
    former = next((each for each in reversed(record.former) if each.id == id_), None)
    token = former.token if former is not None else int(event.data.get("token") or 0)
    return {
        "key": event.name,
        "at": us_to_iso(event.at_us),
        "what": "release",
        "token": token,
        "newer": record.token if record.token > token > 0 else None,
        "owner": former.owner if former is not None else "",
    }


def deadlock_row(record: LockRecordState, event: StoreEvent) -> dict[str, Any] | None:
    """Return a `LockDeadlock` row if the event reports that a wait was aborted by a deadlock."""
    deadlock = event.data.get("deadlock")
    if event.kind not in VICTIM_EVENTS or not isinstance(deadlock, Mapping):
        return None
    id_ = event.data.get("id", "")
    victim = record.waiters.get(id_) or record.holders.get(id_)
    return {
        "at": us_to_iso(event.at_us),
        "cycle": deadlock.get("cycle") or [],
        "victim": victim.context if victim is not None else "",
        "rule": deadlock.get("rule") or YOUNGEST,
    }


def _details(event: StoreEvent) -> Mapping[str, Any]:
    details = event.data.get("said", event.data)
    return details if isinstance(details, Mapping) else {}
