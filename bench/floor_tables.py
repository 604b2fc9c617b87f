"""The tables and connections of the hand-written floors on PostgreSQL."""

from typing import Any

import psycopg

from bench.harness.addresses import postgresql_url

_CREATE = """
CREATE TABLE bench_event (id bigserial PRIMARY KEY, subject text NOT NULL, change text NOT NULL,
    details jsonb, at timestamptz NOT NULL DEFAULT clock_timestamp());
CREATE TABLE bench_lease (name text PRIMARY KEY, holder text, token bigint NOT NULL,
    expires_at timestamptz NOT NULL) WITH (fillfactor = 50);
CREATE TABLE bench_result (op_id text PRIMARY KEY, value bigint NOT NULL,
    at timestamptz NOT NULL DEFAULT now());
CREATE TABLE bench_decision (gid text PRIMARY KEY);
CREATE TABLE bench_job (id text PRIMARY KEY, position bigserial, arguments jsonb NOT NULL,
    attempts int NOT NULL DEFAULT 0, leased_until timestamptz NOT NULL DEFAULT '-infinity',
    result jsonb, finished_at timestamptz);
CREATE INDEX ON bench_job (position) WHERE finished_at IS NULL"""


def connect(url: str | None = None) -> psycopg.Connection[Any]:
    """Open a connection that prepares its statements, as Concord's own connections do."""
    return psycopg.connect(url or postgresql_url(), autocommit=True, prepare_threshold=0)


def create() -> None:
    """Create the tables in the default database."""
    with connect() as connection:
        connection.execute(_CREATE, prepare=False)


if __name__ == "__main__":
    create()
