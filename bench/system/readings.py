"""Readings of a running system: CPU time, memory, stored bytes and the observer's progress."""

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import psutil
import redis
from django.db import connections

from bench.harness.chunks import CaseFailed

POLL_S = 0.02
CATCH_UP_MAX_S = 180
_TABLE_BYTES = """
SELECT relname, pg_total_relation_size(oid) FROM pg_class
WHERE relkind = 'r' AND starts_with(relname, 'concord_')"""


def family(pid: int) -> Iterator[psutil.Process]:
    """Yield a process and its descendants."""
    parent = psutil.Process(pid)
    yield parent
    yield from parent.children(recursive=True)


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its descendants, including those that have exited."""
    total = 0.0
    for process in family(pid):
        with suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            total += times.user + times.system + times.children_user + times.children_system
    return total


def table_bytes(using: str = "default") -> dict[str, int]:
    """Return the size on disk of each of Concord's tables, with its indexes."""
    return dict(_query(_TABLE_BYTES, using=using))


def vacuumed_bytes() -> int:
    """Return the size of Concord's tables in the coordinator's database, without dead rows."""
    return sum(vacuumed_table_bytes("default").values())


def vacuumed_table_bytes(using: str) -> dict[str, int]:
    """Return `table_bytes` without dead rows.

    Autovacuum makes their space reusable, but not within the seconds that a benchmark takes.
    """
    for table in table_bytes(using):
        _query(f"VACUUM FULL {table}", using=using)
    return table_bytes(using)


def redis_bytes() -> int:
    """Return the memory that Redis uses."""
    with redis.Redis.from_url(os.environ["REDIS_URL"]) as client:
        return int(client.info("memory")["used_memory"])


def has_viewer() -> bool:
    """Return whether the observer still works at the pace of an open dashboard."""
    from coordination.base.observer.idle.viewers import HAS_VIEWER

    return bool(_query(f"SELECT {HAS_VIEWER}")[0][0])


def are_transactions_audited() -> bool:
    """Return whether the auditor has checked every transaction."""
    return not _query("SELECT 1 FROM concord_transaction WHERE audited_at IS NULL LIMIT 1")


def checked_grants() -> int:
    """Return how many lock grants the auditor has checked."""
    rows = _query("SELECT checked FROM concord_verdict WHERE name = 'mutual_exclusion'")
    return rows[0][0] if rows else 0


def await_checked_grants(grants: int) -> None:
    """Wait until the auditor has checked this many grants in total."""
    deadline = time.monotonic() + CATCH_UP_MAX_S
    while (checked := checked_grants()) < grants:
        if time.monotonic() > deadline:
            raise CaseFailed(f"the auditor checked only {checked} of {grants} grants")
        time.sleep(5 * POLL_S)


def observer_lag_s(store: str, number: int) -> float:
    """Acquire and release one of several locks, and return how long its record took to show it."""
    from coordination import lock

    name = f"probe:{number % 16}"
    with lock(name, using=store) as grant:
        started = time.monotonic()
    query = "SELECT 1 FROM concord_lock_record WHERE key = %s AND token >= %s"
    while not _query(query, f"{store} lock {name}", grant.token):
        if time.monotonic() - started > CATCH_UP_MAX_S:
            raise CaseFailed(f"the observer was more than {CATCH_UP_MAX_S} s behind")
        time.sleep(POLL_S)
    return time.monotonic() - started


def _query(sql: str, *values: object, using: str = "default") -> list[tuple[Any, ...]]:
    with connections[using].cursor() as cursor:
        cursor.execute(sql, values or None)
        return cursor.fetchall() if cursor.description else []
