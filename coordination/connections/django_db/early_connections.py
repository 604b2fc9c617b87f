"""Takes a connection from a pool before it is needed, unless its database is down.

A pool that is full and a pool whose server is down both keep the caller waiting. A caller that may
not use the database at all must wait only in the first case, so a probe tells them apart.
"""

import math
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

import django.db
import psycopg

from coordination import runtime
from coordination.connections.database_errors import is_refusal
from coordination.connections.django_db.connecting import DeadlineDriver, connect_by
from coordination.connections.django_db.polling import StatementTimeout
from coordination.runtime import clock

FIRST_TRY_S = 1.0
PROBE_CONNECT_S = 2.0
PROBE_QUERY_S = 0.2
UP_FOR_S = 1.0
DOWN_FOR_S = 5.0

_probes: dict[str, tuple[bool, float]] = {}
"""Whether each database was down, and the time until which that counts."""
runtime.register(after_fork=_probes.clear)


def take(connection: Any, attempt: Callable[[float], None]) -> None:
    """Call `attempt(until)`, and again without a deadline if the pool is merely full.

    Only the error of that second call is raised.
    """
    was_down, _ = _probes.get(connection.alias, (False, 0.0))
    if was_down and _is_down(connection):
        return
    until = clock.monotonic() + FIRST_TRY_S
    try:
        attempt(until)
    except django.db.Error:
        has_timed_out = clock.monotonic() >= until - FIRST_TRY_S / 10
        if not _is_down(connection) and has_timed_out:
            attempt(math.inf)


def connect(connection: Any, until: float) -> None:
    """Open the session, or take one from Django's pool, as an `attempt` of `take`."""
    if until == math.inf:
        connection.ensure_connection()
    else:
        connect_by(connection, until, type(connection).ensure_connection)


def _is_down(connection: Any) -> bool:
    alias = connection.alias
    is_down, until = _probes.get(alias, (False, 0.0))
    if clock.monotonic() >= until:
        # Other threads use the old result meanwhile.
        _probes[alias] = (is_down, clock.monotonic() + PROBE_CONNECT_S if is_down else until)
        is_down = not _responds(connection)
        _probes[alias] = (is_down, clock.monotonic() + (DOWN_FOR_S if is_down else UP_FOR_S))
    return is_down


def _responds(connection: Any) -> bool:
    driver = DeadlineDriver(clock.monotonic() + PROBE_CONNECT_S)
    try:
        with closing(driver.connect(**connection.get_connection_params())) as raw:
            driver.until = clock.monotonic() + PROBE_QUERY_S
            # A pooler answers at once with an error if it knows that its server is down.
            with suppress(StatementTimeout):
                driver.limit(raw).execute("SELECT")
    except psycopg.Error as error:
        return is_refusal(error)
    return True
