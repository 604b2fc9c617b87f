"""Finds the problems in what an inspection has read from one database. Does no I/O."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from coordination.exceptions import QueuePaused
from coordination.health import thresholds
from coordination.health.types import Cause, HealthStatus, Problem

Row = Mapping[str, Any]


class OutboxRows(NamedTuple):
    """The old rows that an outbox holds for one queue."""

    store: str
    queue: str
    messages: int
    since_ms: int
    error: str


def stalled_outbox(alias: str, queues: Sequence[OutboxRows]) -> Iterator[Problem]:
    """Yield a problem for old outbox rows, or a notice if they all wait for paused queues."""
    failing = [each for each in queues if not each.error.startswith(f"{QueuePaused.code}: ")]
    if waiting := failing or queues:
        oldest = min(waiting, key=lambda each: each.since_ms)
        yield Problem(
            cause=Cause.OUTBOX_STALLED,
            subject=alias,
            status=HealthStatus.DEGRADED if failing else HealthStatus.OK,
            params={
                "count": sum(each.messages for each in waiting),
                "store": oldest.store,
                "queue": oldest.queue,
                "error": oldest.error,
            },
            since_ms=oldest.since_ms,
        )


def unmigrated_store(alias: str) -> Problem:
    """Return the problem of a store's database that has no table for the observer's mark."""
    return Problem(
        cause=Cause.NOT_MIGRATED,
        subject=alias,
        status=HealthStatus.DEGRADED,
        params={"is_store": True},
    )


def missing_grants(alias: str, role: str, grants: Sequence[Sequence[str]]) -> Iterator[Problem]:
    """Yield a problem if there are `grants`, each of which is (privileges, kind, name)."""
    if grants:
        listed = ["{} ON {} {}".format(*each) for each in grants[: thresholds.AFFECTED_MAX]]
        yield Problem(
            cause=Cause.GRANT_MISSING,
            subject=alias,
            status=HealthStatus.DEGRADED,
            params={"role": role, "count": len(grants), "grants": listed},
        )


class _Blocker(NamedTuple):
    transaction: Row
    waiters: int
    since_ms: int
    last_ms: int


class BlockerWatch:
    """Follows the transactions that block Concord's sessions, from one sample to the next.

    Concord's sessions give up after some seconds and try again, so a single wait is never long.
    Prepared transactions have no session, and are left to the rules for transactions.
    """

    def __init__(self) -> None:
        self._blockers: dict[str, _Blocker] = {}

    def __len__(self) -> int:
        return len(self._blockers)

    def update(self, waiters: Sequence[Row], transactions: Sequence[Row], now_ms: int) -> None:
        """Add a sample of the sessions that wait for a lock, and of the open transactions."""
        waits_for = {each["pid"]: each["blockers"] for each in waiters}
        waits_ms: dict[int, list[int]] = {}
        for waiter in waiters:
            if waiter["is_concords"]:
                for pid in _root_blockers(waiter["pid"], waits_for):
                    waits_ms.setdefault(pid, []).append(waiter["waited_ms"])
        before, self._blockers = self._blockers, {}
        for each in transactions:
            known = before.get(each["id"])
            if waits := waits_ms.get(each["pid"]):
                blocked_ms, age_ms = max(waits), each["age_ms"] or 0
                # This lets `doctor` see a pile-up in its only sample.
                if sum(ms > thresholds.PILED_WAIT_MS for ms in waits) >= thresholds.PILED_SESSIONS:
                    blocked_ms = max(blocked_ms, age_ms)
                since_ms = known.since_ms if known else now_ms - blocked_ms
                self._blockers[each["id"]] = _Blocker(each, len(waits), since_ms, now_ms)
            elif known and now_ms - known.last_ms < thresholds.BLOCKED_MS:
                self._blockers[each["id"]] = known

    def problems(self, alias: str) -> Iterator[Problem]:
        """Yield a problem for the transaction that has blocked sessions the longest, if long."""
        worst = min(self._blockers.values(), key=lambda b: b.since_ms - b.last_ms, default=None)
        if worst and worst.last_ms - worst.since_ms >= thresholds.BLOCKED_MS:
            session = {key: worst.transaction[key] for key in ("pid", "user", "application")}
            yield Problem(
                cause=Cause.SESSIONS_BLOCKED,
                subject=alias,
                status=HealthStatus.DEGRADED,
                params=session | {"count": worst.waiters},
                since_ms=worst.since_ms,
            )


def _root_blockers(pid: int, waits_for: Mapping[int, Sequence[int]]) -> set[int]:
    reached, pending = {pid}, [pid]
    while pending:
        new = set(waits_for.get(pending.pop(), ())) - reached
        reached |= new
        pending += new
    return reached - waits_for.keys()
