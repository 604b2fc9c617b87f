"""Records health problems as incidents. Every observer and sweeper process runs a tracker.

Any tracker may open an incident for a problem that persists. A unique index allows only one open
incident per problem. An incident closes only when no tracker has seen its problem for a while, so
the incident does not flap when trackers disagree.
"""

import json
import logging
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from coordination.base.observer.pipeline import LoopRole, ObserverLoop
from coordination.connections.postgresql.pool import Row
from coordination.health import broker_losses
from coordination.health.api import read_health
from coordination.health.causes import DELAY_CAUSES, PROCESS_CAUSES, QUEUE_CAUSES, SERVER_CAUSES
from coordination.health.server_checks import DEADLINE_MS, database_pool
from coordination.health.sql import sql_ago
from coordination.health.thresholds import CATCH_UP_MS
from coordination.health.types import Cause, Health, Problem, ProblemKey
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup
from coordination.workers.heartbeats.types import SILENT_MS

logger = logging.getLogger(__name__)

OPEN_AFTER_MS: Final = 4_000
RESTART_MS: Final = 30_000
"""How long a background process that may be restarting can be missing before an incident opens.

This delay replaces the shorter `OPEN_AFTER_MS` in three cases: the process was shut down cleanly,
it went missing before this tracker started, or it went missing at an unknown time (a clean shutdown
removes its heartbeat).
"""
CLOSE_AFTER_MS: Final = 15_000
IDLE_SAVE_MS: Final = 10_000
"""How often a tracker without problems or open incidents looks for those of other trackers."""
RESAMPLE_MS: Final = 72_000
"""How long after it starts an incident tracker does not close any incident about a queue.

The tracker may run in an observer process that has only just resumed reading queue statistics. Some
queue problems show only in a minute of statistics, so until then they would seem solved.
"""
RETENTION_DAYS: Final = 35
PRUNE_EVERY_MS: Final = 3_600_000

# One tracker writes at a time, so that two cannot deadlock. An incident never starts before the
# previous one of its problem has ended, and one that another tracker has recorded is not repeated.
_SAVE: Final = f"""
WITH turn AS MATERIALIZED (
    SELECT pg_try_advisory_xact_lock('concord_incident'::regclass::oid::int, 0) AS is_mine
), seen AS MATERIALIZED (
    SELECT x.*, {sql_ago("started_ago_ms")} AS started_at,
        {sql_ago("seen_ago_ms")} AS seen_at
    FROM jsonb_to_recordset(%s::jsonb) AS x(cause text, subject text, status text, params jsonb,
        started_ago_ms bigint, seen_ago_ms bigint, is_root boolean, is_due boolean)
    WHERE (SELECT is_mine FROM turn)
), updated AS (
    UPDATE concord_incident i SET last_seen_at = s.seen_at,
        params = CASE WHEN s.is_root THEN s.params ELSE i.params END,
        status = CASE WHEN s.status = 'down' THEN s.status ELSE i.status END
    FROM seen s WHERE i.ended_at IS NULL AND i.cause = s.cause AND i.subject = s.subject
        AND i.last_seen_at < s.seen_at
), opened AS (
    INSERT INTO concord_incident (cause, subject, status, params, started_at, last_seen_at)
    SELECT cause, subject, status, params, greatest(started_at, previous.ended_at), seen_at
    FROM seen s, LATERAL (
        SELECT max(coalesce(ended_at, 'infinity')) AS ended_at FROM concord_incident i
        WHERE i.cause = s.cause AND i.subject = s.subject
            AND (ended_at IS NULL OR ended_at > s.started_at - interval '1 minute')
    ) AS previous
    WHERE is_due
        AND coalesce(previous.ended_at, '-infinity')
            < seen_at - {CLOSE_AFTER_MS} * interval '1 millisecond'
    ON CONFLICT DO NOTHING RETURNING 'opened' AS change, cause, subject
), closed AS (
    UPDATE concord_incident i SET ended_at = last_seen_at
    WHERE (SELECT is_mine FROM turn) AND ended_at IS NULL AND %s::jsonb ? cause
        AND NOT %s::jsonb ? subject
        AND last_seen_at < {sql_ago(CLOSE_AFTER_MS)}
        AND NOT EXISTS (SELECT FROM seen s WHERE s.cause = i.cause AND s.subject = i.subject)
    RETURNING 'closed' AS change, cause, subject
)
SELECT * FROM opened UNION ALL SELECT * FROM closed
UNION ALL SELECT 'skipped', '', '' FROM turn WHERE NOT is_mine
UNION ALL SELECT 'open', cause, id::text FROM concord_incident WHERE ended_at IS NULL
"""  # noqa: S608
_PRUNE: Final = f"""
DELETE FROM concord_incident
WHERE ended_at < statement_timestamp() - interval '{RETENTION_DAYS} days'
"""  # noqa: S608

HealthListener = Callable[[Health, int], None]
"""Gets each health reading and its time before the tracker saves it. An error delays the saving."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TrackedProblem:
    """A health problem that `IncidentTracker` has seen continuously. Times are epoch ms."""

    problem: Problem
    first_ms: int
    last_ms: int
    root_since_ms: int | None
    """When the problem became a root cause. None while it is a symptom of another problem."""


class IncidentTracker:
    """Opens, updates and closes the incidents in the database `using`.

    It notifies `wakeups` when it finds that any process has opened or closed an incident.
    """

    def __init__(
        self, using: str, on_health: HealthListener | None = None, wakeups: Collection[Wakeup] = ()
    ) -> None:
        self._using, self._on_health, self._wakeups = using, on_health, wakeups
        self._last_rows: set[Row] = set()
        self._saved_ms = 0
        self._tracked: dict[ProblemKey, TrackedProblem] = {}
        self._unsaved: dict[ProblemKey, TrackedProblem] = {}
        """The problems that have lasted long enough to become incidents, but are not saved yet.

        For example, an outage of the database that stores the incidents can be saved only
        afterwards.
        """
        self._running_ms: dict[Cause, int] = {}
        """When this tracker last saw each kind of background process running.

        The key is the `Cause` that is reported when that kind of process is missing.
        """
        self._started_ms: int | None = None
        self._saving_since_ms: int | None = None
        self._outage_ended_ms: int | None = None
        self._prune_at_ms = 0

    def step(self) -> int:
        """Read the system's health, and update the `Incident` rows to match it."""
        self.record(read_health(), clock.time_ms())
        return 0

    def record(self, health: Health, now_ms: int) -> None:
        """Open, update or close `Incident` rows to match the problems in `health`.

        Raises the errors of `PostgreSQLPool.rows`.
        """
        self._started_ms = self._started_ms or now_ms
        health = replace(health, problems=tuple(map(self._without_stale_start, health.problems)))
        missing = {problem.cause for problem in health.problems_and_symptoms}
        self._running_ms |= dict.fromkeys(PROCESS_CAUSES - missing - health.unknown, now_ms)
        outages = [
            key
            for key, tracked in self._tracked.items()
            if tracked.problem.cause in SERVER_CAUSES and self._is_due(tracked)
        ]
        self._tracked = _track(self._tracked, health, now_ms)
        if any(key not in self._tracked for key in outages):
            self._outage_ended_ms = now_ms
        self._unsaved |= {key: each for key, each in self._tracked.items() if self._is_due(each)}
        saving_since_ms, self._saving_since_ms = self._saving_since_ms or now_ms, None
        if self._on_health is not None:
            self._on_health(health, now_ms)
        if _cannot_save(health):
            return
        # A tracker that has just started or reconnected has not seen enough to close anything.
        may_close = now_ms - saving_since_ms >= CLOSE_AFTER_MS
        is_new = now_ms - self._started_ms < RESAMPLE_MS
        unknown = health.unknown | QUEUE_CAUSES if is_new else health.unknown
        closable = [each for each in Cause if may_close and each not in unknown]
        is_idle = not (self._tracked or self._unsaved or self._last_rows)
        if not is_idle or abs(now_ms - self._saved_ms) >= IDLE_SAVE_MS:
            self._save(closable, sorted(health.unsampled_queues), now_ms)
        self._saving_since_ms = saving_since_ms
        if now_ms >= self._prune_at_ms:
            self._prune_at_ms = now_ms + PRUNE_EVERY_MS
            database_pool(self._using).rows(_PRUNE, deadline_ms=DEADLINE_MS)

    def _without_stale_start(self, problem: Problem) -> Problem:
        """Return `problem`, without its start time (`since_ms`) if that time is known to be wrong.

        When a background process is not running, the problem is dated from the last heartbeat of
        any process of that kind. A process deletes its heartbeat on a clean shutdown, so the last
        one left may belong to another process that crashed up to an hour ago. The start time is
        therefore wrong if this tracker saw a process of that kind running well after that time.
        """
        # Twice the limit, because a process that has crashed counts as running for `SILENT_MS`.
        earliest_ms = self._running_ms.get(problem.cause, 0) - 2 * SILENT_MS
        return replace(problem, since_ms=None) if (problem.since_ms or 0) < earliest_ms else problem

    def _is_due(self, tracked: TrackedProblem) -> bool:
        if tracked.root_since_ms is None:
            return False
        problem = tracked.problem
        if self._is_catching_up(tracked):
            return False
        is_unseen = (problem.since_ms or 0) < (self._started_ms or 0)
        may_be_starting = problem.cause in PROCESS_CAUSES and (problem.was_shut_down or is_unseen)
        lasted_ms = tracked.last_ms - tracked.root_since_ms
        return lasted_ms >= (RESTART_MS if may_be_starting else OPEN_AFTER_MS)

    def _is_catching_up(self, tracked: TrackedProblem) -> bool:
        """Return whether the problem may be work that a server's recent outage has delayed."""
        ended_ms = self._outage_ended_ms
        if ended_ms is None or tracked.last_ms >= ended_ms + CATCH_UP_MS:
            return False
        problem = tracked.problem
        return problem.cause in DELAY_CAUSES and not problem.has_evidence_after(ended_ms)

    def _save(self, closable: list[Cause], unsampled_queues: list[str], now_ms: int) -> None:
        rows = [
            _to_row(each, now_ms) | {"is_due": key in self._unsaved}
            for key, each in (self._tracked | self._unsaved).items()
        ]
        values = (json.dumps(rows), json.dumps(closable), json.dumps(unsampled_queues))
        found = set(database_pool(self._using).rows(_SAVE, values, deadline_ms=DEADLINE_MS))
        if ("skipped", "", "") in found:
            return
        self._unsaved.clear()
        if found != self._last_rows:
            self._notify()
        self._last_rows, self._saved_ms = found, now_ms
        for change, cause, subject in found:
            if change != "open":
                logger.info("incident %s: %s", change, f"{cause} {subject}".strip())
        if broker_losses.record(self._using):
            self._notify()

    def _notify(self) -> None:
        for wakeup in self._wakeups:
            wakeup.notify()


def make_tracker_loop(
    using: str, on_health: HealthListener | None = None, wakeups: Collection[Wakeup] = ()
) -> ObserverLoop:
    """Return the background loop that records health problems as `Incident` rows. Does no I/O."""
    return ObserverLoop(
        "incident tracker", LoopRole.TRACKER, IncidentTracker(using, on_health, wakeups).step
    )


def _track(
    before: Mapping[ProblemKey, TrackedProblem], health: Health, now_ms: int
) -> dict[ProblemKey, TrackedProblem]:
    roots = {problem.key for problem in health.problems}
    tracked = {}
    for problem in health.problems_and_symptoms:
        new = TrackedProblem(problem=problem, first_ms=now_ms, last_ms=now_ms, root_since_ms=None)
        old = before.get(problem.key, new)
        root_since_ms = (old.root_since_ms or now_ms) if problem.key in roots else None
        tracked[problem.key] = replace(new, first_ms=old.first_ms, root_since_ms=root_since_ms)
    return tracked


def _cannot_save(health: Health) -> bool:
    return any(
        (problem.cause is Cause.NOT_MIGRATED and not problem.params.get("is_store"))
        or (problem.cause in SERVER_CAUSES and problem.params.get("is_coordinator"))
        for problem in health.problems_and_symptoms
    )


def _to_row(tracked: TrackedProblem, now_ms: int) -> dict[str, Any]:
    """Return a problem as an input row for the `_SAVE` statement.

    Times are sent as ages and not as timestamps, so this machine's clock need not match the
    database's.
    """
    problem = tracked.problem
    return {
        "cause": problem.cause,
        "subject": problem.subject,
        "status": problem.status,
        "params": problem.params,
        "started_ago_ms": now_ms - min(tracked.first_ms, problem.since_ms or now_ms),
        "seen_ago_ms": now_ms - tracked.last_ms,
        "is_root": tracked.root_since_ms is not None,
    }
