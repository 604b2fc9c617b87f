"""Reads the locks of a PostgreSQL store whose database is not the coordinator's.

No observer reads such a store's events, so they stay in its database, and its locks have no
`LockRecord`. The rows have the form in which health reads the records.
"""

# ruff: noqa: S608 - only constants are interpolated

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.health import thresholds
from coordination.health.probes.inspections import DEADLINE_MS
from coordination.health.rules.lock_problems import IS_STUCK, LASTING_MS, LOCKS_MAX, STUCK_COLUMNS
from coordination.health.sql import sql_ms
from coordination.locks.core.events import TIMED_OUT

SAMPLED_LOCKS: Final = 100
SAMPLED_EVENTS: Final = 1_000
"""How many of a holder's first events are read, and how many of its latest."""

_CONTENDED: Final = f"""
SELECT concat_ws(' ', %(aliases)s::jsonb->>0, l.kind, l.name) AS key, l.name,
    json_agg(claim ORDER BY c.token) FILTER (WHERE c.token IS NOT NULL) AS holders,
    json_agg(claim ORDER BY c.position) FILTER (WHERE c.token IS NULL) AS waiters
FROM (
    SELECT lock_id FROM claims
    WHERE token IS NULL AND mode <> 'party' AND age_ms > {thresholds.DEADLOCK_MS}
    GROUP BY lock_id ORDER BY count(*) DESC, lock_id LIMIT {SAMPLED_LOCKS}
) AS awaited JOIN concord_lock l ON l.id = lock_id JOIN claims c USING (lock_id),
    json_build_object('owner', owner, 'context', context, 'mode', mode, 'limit', capacity,
        'since', to_timestamp(since_us / 1e6)) AS claim
GROUP BY l.kind, l.name HAVING count(c.token) > 0"""

# A semaphore that grants permits is only busy, so it counts from its latest grant.
# A waiter's result is kept for some seconds after it has left, which ranks the likely locks first.
_LONG_HELD: Final = f"""
SELECT *, coalesce(queued, 0) AS waiting, since_us / 1000 AS held_since_ms FROM (
    SELECT l.id, l.kind, l.name, count(*) AS holding, min(c.position) AS position,
        (array_agg(c.owner ORDER BY c.token))[1] AS owner,
        CASE l.kind WHEN 'lock' THEN min(since_us) ELSE max(since_us) END AS since_us
    FROM claims c JOIN concord_lock l ON l.id = c.lock_id WHERE c.token IS NOT NULL
    GROUP BY l.id HAVING l.kind = 'lock' AND max(age_ms) >= {LASTING_MS}
        OR l.kind = 'semaphore' AND min(age_ms) >= {LASTING_MS} AND count(*) >= min(capacity)
) AS held LEFT JOIN (
    SELECT lock_id AS id, count(*) AS queued FROM claims WHERE token IS NULL GROUP BY lock_id
) AS queues USING (id)
ORDER BY queued IS NOT NULL
    OR EXISTS (SELECT FROM concord_lock_answer WHERE lock_id = id AND said = 'left') DESC,
    since_us LIMIT {SAMPLED_LOCKS}"""

_EVENTS: Final = """
SELECT version, at, kind = 'lock.gave_up' AND data->>'reason' = %(timed_out)s AS is_timeout
FROM concord_event_row WHERE object = 'lock' AND name = key AND version > h.position"""

# Several aliases may lead to the same lock.
_STUCK_ONCE: Final = f"""
SELECT DISTINCT ON (h.id) key, h.name, holding, owner, {STUCK_COLUMNS}
FROM ({_LONG_HELD}) AS h, jsonb_array_elements_text(%(aliases)s::jsonb) AS alias,
    concat_ws(' ', alias, h.kind, h.name) AS key, LATERAL (
        SELECT count(*), {sql_ms("min(at)")} AS first_ms, {sql_ms("max(at)")} AS last_ms FROM (
            ({_EVENTS} ORDER BY version LIMIT {SAMPLED_EVENTS})
            UNION ({_EVENTS} ORDER BY version DESC LIMIT {SAMPLED_EVENTS})
        ) AS events WHERE is_timeout AND at > to_timestamp(h.since_us / 1e6)) AS timeouts
WHERE {IS_STUCK} ORDER BY h.id, count DESC, key"""
_STUCK: Final = f"SELECT * FROM ({_STUCK_ONCE}) AS stuck ORDER BY first_ms, key LIMIT {LOCKS_MAX}"

_LOCKS: Final = f"""
WITH claims AS MATERIALIZED (
    SELECT c.*, (now_us - since_us) / 1000 AS age_ms
    FROM concord_lock_claim c, concord_now_us() AS now_us WHERE until_us > now_us)
SELECT json_build_object(
    'contended', ARRAY(SELECT to_json(x) FROM ({_CONTENDED}) AS x),
    'stuck', ARRAY(SELECT to_json(x) FROM ({_STUCK}) AS x))"""


class UnrecordedLocks(NamedTuple):
    """The locks of one database that may have a problem."""

    contended: Sequence[dict[str, Any]] = ()
    """Those with a waiter that has waited long enough for a deadlock."""
    stuck: Sequence[dict[str, Any]] = ()


def read_unrecorded_locks(pool: PostgreSQLPool, aliases: Sequence[str]) -> UnrecordedLocks:
    """Read the locks of the stores with these aliases, which share the pool's database."""
    values = {"aliases": json.dumps(list(aliases)), "timed_out": TIMED_OUT}
    return UnrecordedLocks(**pool.value(_LOCKS, values, deadline_ms=DEADLINE_MS))
