"""Records each loss of the Celery broker's data as an incident that has already ended.

The sweeper sends the tasks again, so health has nothing to report. But their work may have been
repeated, and the incident leads an operator to them.
"""

from typing import Final

from coordination import conf
from coordination.health.causes import Cause, HealthStatus
from coordination.health.rules.loss_problems import BROKER
from coordination.health.server_checks import DEADLINE_MS, database_pool

MERGE_S: Final = 60
"""Losses that follow each other within this time are one incident."""

# The lock on the broker's row lets only one tracker record a loss.
_RECORD: Final = f"""
WITH taken AS (
    UPDATE concord_celery_broker SET incident_us = loss_us
    WHERE split_part(node, '@', 1) = %(node)s AND loss_us > incident_us RETURNING loss_us
), loss AS (
    SELECT max(loss_us) / 1000 AS ms, to_timestamp(max(loss_us) / 1e6) AS at FROM taken
    HAVING count(*) > 0
), extended AS (
    UPDATE concord_incident
    SET ended_at = at, last_seen_at = at, params = params || jsonb_build_object('until_ms', ms)
    FROM loss
    WHERE cause = '{Cause.DATA_LOST}' AND subject = %(subject)s
        AND ended_at BETWEEN at - interval '{MERGE_S} seconds' AND at
    RETURNING id
), added AS (
    INSERT INTO concord_incident
        (cause, subject, status, params, started_at, last_seen_at, ended_at)
    SELECT '{Cause.DATA_LOST}', %(subject)s, '{HealthStatus.DEGRADED}',
        jsonb_build_object('from_ms', ms, 'until_ms', ms), at, at, at
    FROM loss WHERE NOT EXISTS (SELECT FROM extended)
)
SELECT ms FROM loss"""  # noqa: S608


def record(using: str) -> bool:
    """Record a loss that the sweeper has noticed since. Return whether there was one.

    Raises the errors of `PostgreSQLPool.rows`.
    """
    settings = conf.current()
    if not settings.celery_outbox:
        return False
    params = {"node": settings.node, "subject": f"{BROKER} {settings.node}"}
    return bool(database_pool(using).rows(_RECORD, params, deadline_ms=DEADLINE_MS))
