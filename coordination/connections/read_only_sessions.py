"""Decides when a read-only PostgreSQL session is replaced.

A session can stay read-only after its database is writable again, and after a failover its address
may lead to the new primary. Reads never fail there, so waiting for an error is not enough.
"""

import psycopg

KEEP_S = 5.0
"""How long a read-only session is kept. A read replica should not cost a new one for each call."""
SHARED_KEEP_S = 30.0
"""The same for a session that background threads share, which they use even in an idle project."""


def is_read_only(raw: psycopg.Connection[object]) -> bool:
    """Return whether the server has reported that it is read-only. Sends no query."""
    reported = (b"in_hot_standby", b"default_transaction_read_only")
    return any(raw.pgconn.parameter_status(each) == b"on" for each in reported)


def must_replace(*, kept_s: float, has_failed: bool = False, is_shared: bool = False) -> bool:
    """Return whether to replace a read-only session that has been kept for `kept_s`."""
    limit_s = SHARED_KEEP_S if is_shared else KEEP_S
    return has_failed or kept_s >= limit_s
