"""Decides whether the auditor has checked enough to report that no queue message was lost. This
module does no I/O.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Final

from coordination.base.observer.verdict_state import VerdictState

LAG_MAX: Final = timedelta(seconds=15)
IMPORT_AGE_MAX_S: Final = 15.0
IMPORT_BACKLOG_MAX: Final = 2_000
"""The largest backlog of events awaiting import with which the audit counts as up to date.

Such a backlog is normal and is cleared within moments. With a larger one, the verdict is CHECKING.
"""
GAP_REPORTED_FOR: Final = timedelta(seconds=60)


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueAuditCoverage:
    """How much of the queues' state and history the auditor has been able to check."""

    now: datetime
    unreadable: Mapping[str, str]
    """For each store whose events or queues could not be read, the reason."""
    oldest_unsequenced: datetime | None
    """The time of the oldest event that still awaits its sequence number, or None if none does.

    The observer assigns that number when it adds the event to the feed that the auditor reads.
    """
    unimported: int
    """The number of queue events that have yet to be copied from the stores to the database."""
    latest: datetime | None
    """The time of the last queue event that this run of the audit checked."""
    lag: int
    """The number of entries in the event feed, of any event type, that the auditor has yet to
    read.
    """
    pending: int
    """The number of queues whose messages this auditor has not counted yet."""
    too_large: Sequence[str]
    """Queues with too many messages to count in one atomic step."""
    published: int
    """The total number of messages ever published to the counted queues."""


def unreadable_stores(
    imported: Sequence[str], stores: Mapping[str, tuple[int, float]], uncountable: Mapping[str, str]
) -> dict[str, str]:
    """Return the stores that the auditor cannot check, as a mapping from alias to reason.

    Args:
        imported: aliases of the stores whose events the importer copies to the database.
        stores: for each such alias, (events left to import, seconds since the last import).
        uncountable: for each store whose queues could not be counted, the reason.
    """
    reasons = {}
    for alias in imported:
        _, age_s = stores.get(alias, (0, None))
        if age_s is None:
            reasons[alias] = f"events of {alias} were never read"
        elif age_s > IMPORT_AGE_MAX_S:
            reasons[alias] = f"events of {alias} were last read {age_s:.0f} s ago"
    return reasons | dict(uncountable)


def state_of(coverage: QueueAuditCoverage, evidence: Mapping[str, Any]) -> tuple[VerdictState, str]:
    """Return the verdict's state and reason for a queue audit that found no violation.

    The state is CHECKING while events or queues still await their check. It is UNPROVEN if a store
    is unreadable, a queue is too large to count, events were lost recently, or no message was ever
    published. Otherwise it is HOLDS (the guarantee is met), with an empty reason.
    """
    if coverage.unreadable:
        return VerdictState.UNPROVEN, "; ".join(sorted(coverage.unreadable.values()))
    since = coverage.oldest_unsequenced
    backlogged = since is not None and coverage.now - since > LAG_MAX
    late = coverage.latest is not None and coverage.now - coverage.latest > LAG_MAX
    if backlogged or coverage.unimported > IMPORT_BACKLOG_MAX or (late and coverage.lag):
        return VerdictState.CHECKING, "some queue events have not been checked yet"
    if coverage.pending:
        return VerdictState.CHECKING, f"{coverage.pending} queues have not been counted yet"
    if coverage.too_large:
        names = ", ".join(coverage.too_large[:3])
        return VerdictState.UNPROVEN, f"too many messages to count in one step: {names}"
    gap_at = evidence.get("last_gap_at")
    if gap_at is not None and coverage.now - datetime.fromisoformat(gap_at) <= GAP_REPORTED_FOR:
        return VerdictState.UNPROVEN, f"queue events were lost, most recently at {gap_at}"
    if not coverage.published:
        reason = "no message has been published yet"
        if uncounted := ", ".join(evidence.get("uncounted", ())):
            reason = f"{uncounted} has no totals to balance, and no other store has had a message"
        return VerdictState.UNPROVEN, reason
    return VerdictState.HOLDS, ""
