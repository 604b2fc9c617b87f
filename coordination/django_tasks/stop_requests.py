"""Lets a worker see a request to stop a task, even before the caller of `stop()` has committed.

On PostgreSQL, the caller's transaction holds a shared advisory lock. MySQL can read uncommitted
rows. On SQLite, a caller with the write lock waits for no task.
"""

from collections.abc import Collection, Sequence
from typing import Final

from django.db import connections

from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks.core.stop_rules import PendingStop
from coordination.django_tasks.tables import TaskRow

_LOCK: Final = "hashtextextended('concord_task_stop:' || id, 0)"
_ANNOUNCE: Final = f"SELECT pg_advisory_xact_lock_shared({_LOCK}) FROM unnest(%s::text[]) id"  # noqa: S608
_REQUESTS: Final = f"""
SELECT id, stop_request, NOT pg_try_advisory_xact_lock({_LOCK})
FROM concord_task WHERE id = ANY (%s::text[])"""  # noqa: S608
# Reading `pg_locks` slows the whole server, so this runs only for the locks that are taken.
_CALLERS: Final = f"""
SELECT id, count(blocker) > 0, count(*) FILTER (WHERE l.pid = ANY (pg_blocking_pids(blocker))) > 0
FROM unnest(%s::text[]) id
JOIN pg_locks l ON l.locktype = 'advisory' AND l.mode = 'ShareLock' AND l.objsubid = 1
    AND (l.classid::bigint << 32) | l.objid::bigint = {_LOCK}
LEFT JOIN LATERAL unnest(pg_blocking_pids(l.pid)) blocker ON true
GROUP BY id"""  # noqa: S608


def announce(ids: Sequence[str], *, using: str) -> None:
    """Show the workers of these tasks that the open transaction has requested their stop."""
    if ids and connections[using].vendor == "postgresql":
        with connections[using].cursor() as cursor:
            cursor.execute(_ANNOUNCE, [list(ids)])


def read(ids: Collection[str], *, using: str) -> dict[str, str | PendingStop]:
    """Return the text of each committed request, and the state of each uncommitted one."""
    connection = connections[using]
    if connection.vendor == "postgresql":
        return _read_with_locks(ids, using)
    rows = TaskRow.objects.using(using).filter(pk__in=ids).exclude(stop_request=None)
    pending: dict[str, str | PendingStop] = {}
    if connection.vendor == "mysql":
        with connection.cursor() as cursor:
            cursor.execute("SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")  # for one statement
        pending = dict.fromkeys(rows.values_list("pk", flat=True), PendingStop())
        if not pending:
            return {}
    return pending | {id_: text for id_, text in rows.values_list("pk", "stop_request") if text}


def wait_for_caller(id_: str, *, using: str) -> str | None:
    """Wait for the end of the caller's transaction. Return its request if it has committed."""
    rows = TaskRow.objects.using(using).filter(pk=id_).select_for_update()
    with read_committed(using):
        return rows.values_list("stop_request", flat=True).first()


def _read_with_locks(ids: Collection[str], using: str) -> dict[str, str | PendingStop]:
    with connections[using].cursor() as cursor:
        cursor.execute(_REQUESTS, [list(ids)])
        rows = cursor.fetchall()
        requests = {id_: text for id_, text, _ in rows if text is not None}
        if locked := [id_ for id_, _, is_locked in rows if is_locked]:
            cursor.execute(_CALLERS, [locked])
            for id_, is_blocked, is_deadlocked in cursor.fetchall():
                requests[id_] = PendingStop(is_blocked=is_blocked, is_deadlocked=is_deadlocked)
    return requests
