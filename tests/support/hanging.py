"""Sessions that hold or wait for PostgreSQL's locks: real ones, and samples for the rules."""

from contextlib import contextmanager

import psycopg
from django.db import connections

from coordination.health.core.blockers import HoldingSession, WaitingSession, follow_blockers
from coordination.health.rules.hanging_problems import blocked_sessions


@contextmanager
def session(using, **params):
    """Yield a session of its own, and end it even if it is still waiting."""
    params = connections[using].get_connection_params() | params
    opened = psycopg.connect(**params)
    pid = opened.info.backend_pid
    try:
        yield opened
    finally:
        with psycopg.connect(**params) as other:
            other.execute("SELECT pg_terminate_backend(%s, 60000)", [pid])
        opened.close()


@contextmanager
def hanging(using, sql, **params):
    """Send a statement, and do not wait for its result."""
    with session(using, **params) as opened:
        opened.pgconn.send_query(sql.encode())
        yield


def waiter(pid, blocker=1, **fields):
    return WaitingSession(
        name=str(pid), transaction=f"{pid}/1", blockers=[str(blocker)], waited_ms=500, **fields
    )


def blocked(samples, **fields):
    """Return the problems after samples of the waiters behind session 1, which are 5 s apart."""
    holder = HoldingSession(**{"name": "1", "transaction": "1/1", "user": "ops"} | fields)
    blockers = []
    for index, waiters in enumerate(samples):
        blockers = follow_blockers(blockers, waiters, [holder], index * 5_000)
    return list(blocked_sessions("default", blockers))
