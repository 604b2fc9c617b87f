"""Release old transactions for pruning in a project that runs no observer.

The pruner keeps a transaction until the observer has read and audited it. Without an observer, the
rows would stay for good. The audit is skipped before any witness row is deleted, so an observer
that starts later reports a gap and does not mistake a missing witness for a violation.
"""

from coordination import conf
from coordination.base.observer.cursors import FEED_CURSOR
from coordination.connections.django_db import database

PAGE = 200
RETENTION_FACTOR = 2
"""How many retention periods a transaction waits for an observer."""

# A heuristic outcome and an operator's action remain for the next observer to report.
SKIP_AUDIT = """
WITH old AS (
    SELECT t.gid FROM concord_transaction t
    WHERE t.audited_at IS NULL AND t.node = %(node)s AND t.heuristic = ''
        AND t.ended_at < statement_timestamp() - %(wait_ms)s * interval '1 millisecond'
        AND t.deadline_at < statement_timestamp() - %(wait_ms)s * interval '1 millisecond'
        AND NOT EXISTS (SELECT FROM concord_cursor c WHERE c.name = %(cursor)s
            AND c.updated_at > statement_timestamp() - %(retention_ms)s * interval '1 millisecond')
        AND NOT EXISTS (SELECT FROM concord_event_row e
            WHERE e.object = 'transaction' AND e.name = t.gid AND e.seq IS NULL
                AND e.kind = 'transaction.resolved')
    ORDER BY t.ended_at LIMIT %(limit)s FOR UPDATE SKIP LOCKED
), events AS (
    DELETE FROM concord_event_row e USING old
    WHERE e.object = 'transaction' AND e.name = old.gid AND e.seq IS NULL
), skipped AS (
    UPDATE concord_transaction t SET audited_at = clock_timestamp() FROM old WHERE t.gid = old.gid
    RETURNING 1
)
SELECT count(*), concord_event_gap_add('transaction', count(*)) FROM skipped HAVING count(*) > 0
"""


def skip_audits() -> int:
    """Mark a batch of old transactions as audited without checking them, and return how many.

    This lets them be pruned in a project that runs no observer, the process that audits them. Does
    nothing if an observer ran within the retention period. Raises the errors of `database.run`.
    """
    settings = conf.current()
    retention_ms = settings.transactions.retention_ms
    values = {
        "node": settings.node,
        "wait_ms": RETENTION_FACTOR * retention_ms,
        "cursor": FEED_CURSOR,
        "retention_ms": retention_ms,
        "limit": PAGE,
    }
    rows = database.rows(settings.transactions.using, SKIP_AUDIT, values)
    return int(rows[0][0]) if rows else 0
