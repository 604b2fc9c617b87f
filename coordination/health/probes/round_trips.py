"""Measures the time of a round trip to a PostgreSQL database."""

import time
from collections.abc import Callable
from typing import Final

from django.db import connections

from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.connections.shared_connections import borrowed_sessions
from coordination.health import thresholds
from coordination.health.probes.inspections import DEADLINE_MS
from coordination.runtime import clock

PINGS: Final = 3
_WAKEUPS_PER_PING: Final = 4
"""About how often a ping's thread must get the CPU and the GIL back."""


def confirm_round_trip_ms(pool: PostgreSQLPool, statement_ms: int) -> int:
    """Return the round-trip time, or an upper bound if it is harmless.

    `statement_ms` is the time of any statement, so a fast database gets no ping. The best ping
    counts, because one may have to connect, prepare or wait for a shared session.
    """
    best_ms = statement_ms
    with borrowed_sessions(connections[pool.alias], urgent=False):
        for _ in range(PINGS):
            if best_ms < thresholds.ROUND_TRIP_TO_CLEAR_MS:
                break
            ping_ms = _duration_ms(lambda: pool.rows("SELECT 1", deadline_ms=DEADLINE_MS))
            # A busy machine or process delays this thread, which is not the database's fault.
            best_ms = min(best_ms, ping_ms - _duration_ms(_yield_like_a_ping))
    return best_ms


def _yield_like_a_ping() -> None:
    for _ in range(_WAKEUPS_PER_PING):
        time.sleep(0.0001)


def _duration_ms(call: Callable[[], object]) -> int:
    started_at = clock.monotonic()
    call()
    return round((clock.monotonic() - started_at) * 1000)
