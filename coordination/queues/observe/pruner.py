"""Deletes old queue events in small batches. Any number of pruners may run.

An event is deleted once it is past the retention period and has been audited. The state of a queue
does not depend on its events. SQLite and Redis stores trim their own event logs.
"""

from __future__ import annotations

from typing import Final

from coordination import conf
from coordination.base.observer.polling_loop import JobSequence
from coordination.base.observer.storage.compaction import HistoryCompactor
from coordination.connections.django_db import database
from coordination.queues.core.events import OBJECT
from coordination.queues.observe.audit_repository import AUDIT_CURSOR
from coordination.queues.observe.writer import prune_packed_messages
from coordination.security import failures

ROWS_MAX: Final = 5_000
MESSAGE_STATES_MAX: Final = 1_000_000
MESSAGE_STATE_RETENTION_DAYS: Final = 1.0

# Use ARRAY(), because PostgreSQL may rerun an IN subquery per row and lock different rows.
DELETE_MESSAGE_STATES: Final = """
WITH gone AS (DELETE FROM concord_queue_watched WHERE id = ANY(ARRAY(
    SELECT id FROM (SELECT id, at_us FROM concord_queue_watched ORDER BY id LIMIT %s
        FOR UPDATE SKIP LOCKED) x
    WHERE at_us < extract(epoch FROM now() - %s * interval '1 day') * 1000000 OR id <= %s))
    RETURNING 1
) SELECT count(*) FROM gone
"""
NEWEST_EXCESS_STATE: Final = (
    "SELECT id FROM concord_queue_watched ORDER BY id DESC OFFSET %s LIMIT 1"
)


class QueuePruner:
    """Compacts the queue events in the database `using`, and deletes old events and audit state."""

    def __init__(self, using: str) -> None:
        """Create a pruner for the database `using`, with COORDINATION["HISTORY"] as retention."""
        self._using = using
        self._state_days = min(conf.current().history_days, MESSAGE_STATE_RETENTION_DAYS)
        self._excess_id = 0
        history = HistoryCompactor(using, OBJECT, audit_cursor=AUDIT_CURSOR)
        self._jobs = JobSequence(
            history.prune,
            history.pack,
            self._find_excess,
            self._delete_states,
            self._delete_packed_messages,
            failures.prune,
        )

    def step(self) -> int:
        """Delete or compact one batch of old queue history. Return 0 once nothing is left to do."""
        return self._jobs.step()

    def _delete_packed_messages(self) -> int:
        results = database.run(self._using, *prune_packed_messages())
        return sum(result.rows[0][0] for result in results)

    def _find_excess(self) -> int:
        newest = database.value(self._using, NEWEST_EXCESS_STATE, (MESSAGE_STATES_MAX,))
        self._excess_id = newest or 0
        return 0

    def _delete_states(self) -> int:
        params = (ROWS_MAX, self._state_days, self._excess_id)
        deleted: int = database.value(self._using, DELETE_MESSAGE_STATES, params)
        # Stop once most of the oldest rows are still needed, instead of chasing each new one.
        return deleted if deleted > ROWS_MAX // 2 else 0
