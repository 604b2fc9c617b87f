"""Polls the visited databases, and runs their due jobs in threads that start on demand.

Each server has its own lanes, so a silent one delays no other. A call that was slow runs in a
separate lane the next time, so a silent database does not keep delaying those on its server.
"""

import logging
import math
import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from django.db import connections

from coordination import runtime
from coordination.base.observer import poller
from coordination.base.observer.database_jobs import DatabaseJob
from coordination.base.observer.polling_loop import OUTAGE_ERRORS
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementError
from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.connections.django_db.replicas import is_replica
from coordination.connections.postgresql.pool import DEADLINE_MS
from coordination.connections.shared_connections import (
    borrowed_sessions,
    close_idle,
    shared_connections,
)
from coordination.connections.visits import VisitPlan
from coordination.management.visiting.schedule import PollResult, VisitedDatabase
from coordination.runtime import clock
from coordination.transactions.recovery.lanes import Lanes

logger = logging.getLogger(__name__)

THREADS: Final = 2
"""The threads of each lane."""
URGENT_THREADS: Final = 6
"""The same for recovery, which may wait for a silent database on another server."""
SLOW_S: Final = 1.0
BACKLOG_S: Final = 3.0
"""How long a job may go on with full batches before other databases get its thread."""
LOG_EVERY_S: Final = 10.0

# A locked table must not cost the session that recovery needs.
_LIMIT_LOCK_WAIT: Final = Statement("SELECT set_config('lock_timeout', '100ms', true)")
_POLL: Final = """
SELECT json_build_object(
    'server_id', extract(epoch FROM pg_postmaster_start_time())::text,
    'name', current_database(),
    'inserts', (
        SELECT json_object_agg(datname, pg_stat_get_db_tuples_inserted(oid)) FROM pg_database),
    'updates', (
        SELECT json_object_agg(datname, pg_stat_get_db_tuples_updated(oid)) FROM pg_database),
    'in_use', ARRAY(SELECT datname FROM pg_database WHERE pg_stat_get_db_numbackends(oid) > 0),
    'counts_writes', current_setting('track_counts')::boolean,
    'due_databases', json_build_object({due_databases}),
    'tables', ARRAY(SELECT t FROM unnest(%s::text[]) AS t WHERE to_regclass(t) IS NOT NULL),
    'due_in_s', json_strip_nulls(json_build_object({due_in_s})))"""


@dataclass(slots=True)
class _CallState:
    """The state of one database's polls, or of one of its jobs."""

    is_pending: bool = False
    was_slow: bool = False
    logged_at: float = -math.inf


class DatabaseVisitor:
    """Runs `jobs` in each database of a plan, whenever they are due."""

    def __init__(self, plan: VisitPlan, jobs: Sequence[DatabaseJob], stop: threading.Event) -> None:
        self._jobs = {job.name: job for job in jobs}
        self._stop = stop
        self._lanes = Lanes(threads=THREADS)
        self._urgent_lanes = Lanes(threads=URGENT_THREADS)
        self._mutex = runtime.mutex()
        self._calls: dict[tuple[str, str], _CallState] = {}
        self._paused_until: dict[tuple[str, str], float] = {}
        self._databases = [
            VisitedDatabase(
                alias=alias,
                address=address,
                name=str(connections.settings[alias]["NAME"]),
                rivals=plan.transient_count(alias) if plan.is_transient(alias) else 0,
            )
            for alias, address in plan.servers.items()
        ]

    def run(self) -> None:
        """Keep starting the due polls until `stop` is set."""
        with closing(self._lanes), closing(self._urgent_lanes):
            while not self._stop.is_set():
                self._submit_polls()
                self._stop.wait(poller.INTERVAL_S)
        close_idle()

    def _submit_polls(self) -> None:
        with self._mutex:
            for visited in self._databases:
                if visited.needs_poll(clock.monotonic()):
                    # Polls on kept sessions find abandoned commits, so they have their own lane.
                    name = "Visiting database" if visited.rivals else "Polling database"
                    self._submit(name, visited, partial(self._poll, visited))

    def _poll(self, visited: VisitedDatabase) -> None:
        with self._mutex:
            if not visited.needs_poll(clock.monotonic()):  # Another poll has covered its server.
                return
            visited.begin_poll(clock.monotonic())
        try:
            result = _poll_database(visited.alias, list(self._jobs.values()), visited.tables)
        except Exception:
            visited.server_id = None
            raise
        with self._mutex:
            now = clock.monotonic()
            self._submit_jobs(visited, visited.record_poll(result, now))
            for other in self._databases:
                self._submit_jobs(other, other.record_server(result, visited.address, now))

    def _submit_jobs(self, visited: VisitedDatabase, names: Sequence[str]) -> None:
        for name in names:
            if clock.monotonic() >= self._paused_until.get((name, visited.alias), -math.inf):
                self._submit(name, visited, partial(self._run_job, self._jobs[name], visited))

    def _run_job(self, job: DatabaseJob, visited: VisitedDatabase) -> None:
        started_at = clock.monotonic()
        # Work can stay due although no step can do it yet.
        self._paused_until[job.name, visited.alias] = started_at + job.work.poll_s
        with shared_connections(urgent=job.work.is_urgent), statement_deadlines():
            while done := job.step(visited.alias):
                with self._mutex:
                    self._paused_until.pop((job.name, visited.alias), None)
                    visited.work_at = started_at  # A committed branch may hold outbox rows.
                is_time_up = clock.monotonic() >= started_at + BACKLOG_S
                if done < job.work.batch or is_time_up or self._stop.is_set():
                    break

    def _submit(self, name: str, visited: VisitedDatabase, call: Callable[[], None]) -> None:
        """Queue `call`, unless it is queued or running. The caller holds the mutex."""
        state = self._calls.setdefault((name, visited.alias), _CallState())
        if state.is_pending:
            return
        lane = f"{name} {visited.address}{' (slow)' if state.was_slow else ''}"
        timed = partial(self._run_timed, f"{name} {visited.alias!r}", state, call)
        is_urgent = name in self._jobs and self._jobs[name].work.is_urgent
        lanes = self._urgent_lanes if is_urgent else self._lanes
        state.is_pending = lanes.submit(lane, visited.alias, timed)

    def _run_timed(self, label: str, state: _CallState, call: Callable[[], None]) -> None:
        started_at = clock.monotonic()
        try:
            call()
        except OUTAGE_ERRORS as error:
            if started_at >= state.logged_at + LOG_EVERY_S:
                state.logged_at = started_at
                logger.warning("%s failed; will retry: %s", label, error)
        finally:
            with self._mutex:
                state.was_slow = clock.monotonic() - started_at >= SLOW_S
                state.is_pending = False


def _poll_database(using: str, jobs: Sequence[DatabaseJob], tables: Collection[str]) -> PollResult:
    """Poll a database that last had these `tables`. Raises the errors of its connection."""
    with borrowed_sessions(connections[using], urgent=False):
        try:
            result = _run_poll_query(using, jobs, tables)
            if result.tables != tables:
                result = _run_poll_query(using, jobs, result.tables)
        except StatementError:  # One table is locked or unusable, so each job tries its own.
            result = _run_poll_query(using, jobs, ())
            due_now = {job.name: 0.0 for job in jobs if job.work.table in result.tables}
            result = replace(result, due_in_s=due_now)
        # This also leaves a standby from time to time. Its address may lead to a new primary.
        return replace(result, due_in_s={}, counts_writes=False) if is_replica(using) else result


def _run_poll_query(using: str, jobs: Sequence[DatabaseJob], tables: Collection[str]) -> PollResult:
    due_databases = (
        f"'{job.name}', ARRAY({job.due_databases_sql})" for job in jobs if job.due_databases_sql
    )
    due_in_s = (
        f"'{job.name}', date_part('epoch', ({job.work.sql}) - clock_timestamp())"
        for job in jobs
        if job.work.table in tables
    )
    sql = _POLL.format(due_databases=", ".join(due_databases), due_in_s=", ".join(due_in_s))
    statement = Statement(sql, ([job.work.table for job in jobs if job.work.table],))
    _, reply = database.run(using, _LIMIT_LOCK_WAIT, statement, deadline_ms=DEADLINE_MS)
    return PollResult(**database.load_json(reply.rows[0][0]))
