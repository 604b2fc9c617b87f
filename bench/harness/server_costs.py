"""The server-side cost of an operation: commits, WAL flushes and broker messages.

A PostgreSQL session reports its statistics at most once a second, at the end of a transaction.
Before each reading, the benchmark therefore pauses for a second and runs a few operations, which
makes every session report. Both readings are taken this implementation, so unreported work cancels
out.
"""

import os
import time
from dataclasses import dataclass

import redis
from django.db import connection

from bench.harness.chunks import Case

SILENCE_S = 1.1
FLUSHING_OPERATIONS = 10
_COUNTS = """
SELECT (SELECT sum(xact_commit) FROM pg_stat_database)::bigint,
    (SELECT wal_sync FROM pg_stat_wal)"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """The average cost of one operation. `messages` is None if they were not counted."""

    commits: float
    flushes: float
    messages: float | None


def cost(case: Case, *, operations: int, broker: str) -> Cost:
    """Run `operations` of a case and return the cost that the servers counted."""
    case.repeat(FLUSHING_OPERATIONS)
    _, before = _read(case)
    done = case.repeat(operations)
    flushing, after = _read(case)
    done += flushing
    commits, flushes, messages = (
        (new - old) / done for new, old in zip(after, before, strict=True)
    )
    return Cost(commits=commits, flushes=flushes, messages=messages if broker == "redis" else None)


def _read(case: Case) -> tuple[int, tuple[int, int, int]]:
    """Return the number of operations run to flush the statistics, and the counts."""
    time.sleep(SILENCE_S)
    done = case.repeat(FLUSHING_OPERATIONS)
    with connection.cursor() as cursor:
        cursor.execute(_COUNTS)
        commits, flushes = cursor.fetchone()
    with redis.Redis.from_url(os.environ["REDIS_URL"]) as client:
        # Celery's Redis transport sends each message by one LPUSH; nothing else here uses that.
        pushes = client.info("commandstats").get("cmdstat_lpush", {"calls": 0})["calls"]
    return done, (commits, flushes, pushes)
