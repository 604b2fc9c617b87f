"""Deletes old queue events in small batches. Any number of pruners may run.

An event is deleted once it is past the retention period and has been audited. The state of a queue
does not depend on its events. SQLite and Redis stores trim their own event logs.
"""

from __future__ import annotations

from typing import Final

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.queues.observe.audit_repository import AUDIT_CURSOR

EVENTS_MAX: Final = 5_000
MESSAGE_STATES_MAX: Final = 1_000_000
MESSAGE_STATE_RETENTION_HOURS: Final = 24
PRUNE_CURSOR: Final = "queue-prune"
"""The name under which the pruner saves its progress: the id of the last event that it examined."""

CREATE_CURSOR: Final = """
INSERT INTO concord_cursor (name, seq, epoch) VALUES (%s, 0, '') ON CONFLICT (name) DO NOTHING
"""
# Examine each event once, in id order, when it is old enough. This avoids rescanning the non-queue
# events that are kept forever. Events that were not audited yet are never deleted.
PRUNE: Final = """
WITH at AS MATERIALIZED (
    SELECT seq FROM concord_cursor WHERE name = %s FOR UPDATE
), looked AS MATERIALIZED (
    SELECT e.id, e.object, e.at < now() - %s * interval '1 day'
        AND (e.object <> 'queue' OR coalesce(
            e.seq <= (SELECT seq FROM concord_cursor WHERE name = %s), false)) AS old
    FROM concord_event e WHERE e.id > (SELECT seq FROM at) ORDER BY e.id LIMIT %s
), passed AS MATERIALIZED (
    SELECT id, object FROM looked
    WHERE id < coalesce((SELECT min(id) FROM looked WHERE NOT old), 9223372036854775807)
), gone AS (
    DELETE FROM concord_event e USING passed p WHERE e.id = p.id AND p.object = 'queue'
), moved AS (
    UPDATE concord_cursor SET seq = (SELECT max(id) FROM passed), updated_at = clock_timestamp()
    WHERE name = %s AND EXISTS (SELECT FROM passed)
)
SELECT count(*) FROM passed
"""
# Use ARRAY(), because PostgreSQL may rerun an IN subquery per row and lock different rows.
DELETE_OLD_MESSAGE_STATES: Final = """
DELETE FROM concord_queue_watched WHERE id = ANY(ARRAY(
    SELECT id FROM (SELECT id, at_us FROM concord_queue_watched ORDER BY id LIMIT %s
        FOR UPDATE SKIP LOCKED) x
    WHERE at_us < extract(epoch FROM now() - %s * interval '1 hour') * 1000000))
"""
DELETE_EXCESS_MESSAGE_STATES: Final = """
DELETE FROM concord_queue_watched WHERE id = ANY(ARRAY(
    SELECT id FROM concord_queue_watched ORDER BY id
    LIMIT least(%s, greatest(0, (SELECT count(*) FROM concord_queue_watched) - %s))
    FOR UPDATE SKIP LOCKED))
"""


class QueuePruner:
    """Deletes old queue events and the queue auditor's old state from the database `using`."""

    def __init__(self, using: str) -> None:
        """Create a pruner for the database `using`, with COORDINATION["HISTORY"] as retention."""
        self._using, self._days = using, conf.current().history_days

    def step(self) -> int:
        """Delete one batch of old queue events and audit state. Return the number of events
        examined, which is 0 if the remaining events are too recent to delete.
        """
        database.run(self._using, Statement(CREATE_CURSOR, (PRUNE_CURSOR,)))
        reply, *_ = database.run(
            self._using,
            Statement(PRUNE, (PRUNE_CURSOR, self._days, AUDIT_CURSOR, EVENTS_MAX, PRUNE_CURSOR)),
            Statement(DELETE_OLD_MESSAGE_STATES, (EVENTS_MAX, MESSAGE_STATE_RETENTION_HOURS)),
            Statement(DELETE_EXCESS_MESSAGE_STATES, (EVENTS_MAX, MESSAGE_STATES_MAX)),
        )
        examined: int = reply.rows[0][0]
        return examined
