"""Reads the due work of one database, and what its server shows of the others."""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from django.db import connections

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementError
from coordination.connections.django_db.replicas import is_replica
from coordination.connections.postgresql.pool import DEADLINE_MS
from coordination.connections.shared_connections import borrowed_sessions
from coordination.management.visiting.schedule import PollResult
from coordination.observing.database_jobs import DatabaseJob

# A locked table must not cost the session that recovery needs.
_LIMIT_LOCK_WAIT: Final = Statement("SELECT set_config('lock_timeout', '100ms', true)")
_POLL: Final = """
SELECT json_build_object(
    'server_id', extract(epoch FROM pg_postmaster_start_time())::text,
    'name', current_database(),
    'inserts', (
        SELECT json_object_agg(datname, pg_stat_get_db_tuples_inserted(oid)) FROM pg_database),
    'due_databases', json_build_object({due_databases}),
    'tables', ARRAY(SELECT t FROM unnest(%s::text[]) AS t WHERE to_regclass(t) IS NOT NULL),
    'due_in_s', json_strip_nulls(json_build_object({due_in_s})))"""


def poll(using: str, jobs: Sequence[DatabaseJob], tables: Collection[str]) -> PollResult:
    """Poll a database that last had these `tables`. Raises the errors of its connection."""
    with borrowed_sessions(connections[using], urgent=False):
        try:
            result = _read(using, jobs, tables)
            if result.tables != tables:
                result = _read(using, jobs, result.tables)
        except StatementError:  # One table is locked or unusable, so each job tries its own.
            result = _read(using, jobs, ())
            due_now = {job.name: 0.0 for job in jobs if job.work.table in result.tables}
            result = replace(result, due_in_s=due_now)
        # This also leaves a standby from time to time. Its address may lead to a new primary.
        return replace(result, due_in_s={}) if is_replica(using) else result


def _read(using: str, jobs: Sequence[DatabaseJob], tables: Collection[str]) -> PollResult:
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
