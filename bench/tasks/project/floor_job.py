"""The job in a hand-written queue with leases, saved results and an event for each change.

Running the module starts its worker, which has no retries and renews no lease.
"""

import json
import secrets
from concurrent.futures import ThreadPoolExecutor
from functools import cache

import django.db

from bench import floor_tables
from bench.tasks.project import record

THREADS = 4
_ENQUEUE = """
WITH job AS (INSERT INTO bench_job (id, arguments) VALUES (%s, %s::jsonb) RETURNING id)
INSERT INTO bench_event (subject, change) SELECT id, 'enqueued' FROM job
RETURNING pg_notify('jobs', '')"""
_RESERVE = """
WITH batch AS (
    UPDATE bench_job SET attempts = attempts + 1, leased_until = now() + interval '30 s'
    WHERE id = ANY(ARRAY(
        SELECT id FROM bench_job WHERE finished_at IS NULL AND leased_until < now()
        ORDER BY position LIMIT 64 FOR UPDATE SKIP LOCKED))
    RETURNING id, arguments),
event AS (
    INSERT INTO bench_event (subject, change, details)
    SELECT 'jobs', 'reserved', jsonb_agg(id) FROM batch HAVING count(*) > 0)
SELECT id, arguments FROM batch"""
_FINISH = """
WITH batch AS (
    UPDATE bench_job SET result = %(results)s::jsonb -> id, finished_at = now()
    WHERE id = ANY(%(ids)s) AND leased_until > now() RETURNING id)
INSERT INTO bench_event (subject, change, details)
SELECT 'jobs', 'finished', jsonb_agg(id) FROM batch"""

_own_connection = cache(floor_tables.connect)


def enqueue(sent_at: float) -> None:
    """Enqueue in Django's transaction if one is open, and otherwise with a prepared statement."""
    is_in_transaction = django.db.connection.in_atomic_block
    connection = django.db.connection if is_in_transaction else _own_connection()
    with connection.cursor() as cursor:
        cursor.execute(_ENQUEUE, (secrets.token_hex(10), json.dumps([sent_at])))


def _work() -> None:
    connection = _own_connection()
    connection.execute("LISTEN jobs")
    threads = ThreadPoolExecutor(THREADS)
    while True:
        if jobs := dict(connection.execute(_RESERVE).fetchall()):
            returned = threads.map(lambda arguments: record(*arguments), jobs.values())
            results = json.dumps(dict(zip(jobs, returned, strict=True)))
            connection.execute(_FINISH, {"ids": list(jobs), "results": results})
        else:
            list(connection.notifies(stop_after=1))


if __name__ == "__main__":
    _work()
