"""A hand-written PostgreSQL queue: psycopg, SKIP LOCKED, and NOTIFY to wake the consumer.

"Within" reserves and acks a batch in one transaction that stays open during the work. "Lease"
reserves a batch for 30 s and counts the attempt in one transaction, then deletes it in another, as
Concord does.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import psycopg

from bench.harness.addresses import postgresql_url
from bench.queues import case_names
from bench.queues.implementation import BATCH_SIZE, WAIT_S, Progress, Publish, QueueImplementation

_CREATE = """
CREATE TABLE "{0}" (id bigserial PRIMARY KEY, body text NOT NULL,
    attempts int NOT NULL DEFAULT 0, until timestamptz NOT NULL DEFAULT '-infinity');
CREATE INDEX ON "{0}" (until, id)"""
_PUBLISH = """
WITH new AS (INSERT INTO "{0}" (body) SELECT unnest(%s::text[]))
SELECT pg_notify('{0}', '')"""
_WITHIN = """
DELETE FROM "{0}" WHERE id IN
    (SELECT id FROM "{0}" ORDER BY id LIMIT %s FOR UPDATE SKIP LOCKED) RETURNING body"""
_LEASE = """
UPDATE "{0}" SET until = now() + interval '30 s', attempts = attempts + 1 WHERE id IN
    (SELECT id FROM "{0}" WHERE until < now() ORDER BY id LIMIT %s FOR UPDATE SKIP LOCKED)
RETURNING id, body"""
_ACK = 'DELETE FROM "{0}" WHERE id = ANY(%s)'

ConsumeBatch = Callable[[Any, str, int, Progress], bool]
"""Reserves and acks a batch, and returns whether there was one."""


def _connect() -> Any:
    return psycopg.connect(postgresql_url(), autocommit=True)


def _make(name: str) -> None:
    with _connect() as connection:
        connection.execute(_CREATE.format(name))


def _left(name: str) -> int:
    with _connect() as connection:
        (count,) = connection.execute(f'SELECT count(*) FROM "{name}"').fetchone()
        connection.execute(f'DROP TABLE "{name}"')
    left: int = count
    return left


def _publisher(name: str) -> Publish:
    connection, sql = _connect(), _PUBLISH.format(name)

    def publish(bodies: Sequence[str]) -> None:
        connection.execute(sql, (list(bodies),))

    return publish


def _within(connection: Any, name: str, count: int, progress: Progress) -> bool:
    with connection.transaction():
        rows = connection.execute(_WITHIN.format(name), (count,)).fetchall()
        if rows:
            progress.received([body for (body,) in rows])
    return bool(rows)


def _lease(connection: Any, name: str, count: int, progress: Progress) -> bool:
    rows = connection.execute(_LEASE.format(name), (count,)).fetchall()
    if rows:
        progress.received([body for _, body in rows])
        connection.execute(_ACK.format(name), ([id_ for id_, _ in rows],))
    return bool(rows)


def _consume(name: str, progress: Progress, *, consume_batch: ConsumeBatch, count: int) -> None:
    connection = _connect()
    connection.execute(f'LISTEN "{name}"')
    progress.ready()
    while not progress.complete:
        if consume_batch(connection, name, count, progress):
            progress.acked()
        else:
            for _ in connection.notifies(timeout=WAIT_S, stop_after=1):
                pass


def _implementation(name: str, consume_batch: ConsumeBatch, count: int) -> QueueImplementation:
    return QueueImplementation(
        name=name,
        publisher=_publisher,
        consume=partial(_consume, consume_batch=consume_batch, count=count),
        make=_make,
        left=_left,
        batch=count,
    )


IMPLEMENTATIONS = (
    _implementation(case_names.SKIP_LOCKED, _within, BATCH_SIZE),
    _implementation(case_names.SKIP_LOCKED_LEASE, _lease, BATCH_SIZE),
    _implementation(case_names.SKIP_LOCKED_ONE, _within, 1),
)
