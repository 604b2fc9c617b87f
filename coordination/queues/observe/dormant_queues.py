"""Flags the records of rarely sampled queues, and finds those that an event has changed."""

from __future__ import annotations

from typing import Final

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.observing.idle.rest import ANY_EVENT

# A queue's record also shows the depth of its dead-letter queue.
_CHANGED: Final = f"""
WITH given (alias, after) AS (VALUES (%s, %s::bigint)), changed AS (
    SELECT name FROM concord_queue_record, given WHERE store = alias AND feed_seq > after
)
SELECT coalesce({ANY_EVENT}, 0), CASE WHEN {ANY_EVENT} <> after THEN (
    SELECT json_agg(name)::text FROM concord_queue_record
    WHERE store = alias AND (feed_seq > after OR dead_letter IN (SELECT name FROM changed))) END
FROM given
"""  # noqa: S608
_FLAGGED: Final = "SELECT name FROM concord_queue_record WHERE store = %s AND is_dormant"
# Every writer locks these rows in key order.
_FLAG: Final = """
UPDATE concord_queue_record SET is_dormant = %s WHERE key = ANY(ARRAY(
    SELECT key FROM concord_queue_record WHERE store = %s AND name = ANY(%s::text[])
    ORDER BY key FOR UPDATE))
"""


class DormantQueues:
    """The dormant queues of the store `alias`. Methods raise the errors of `database.run`."""

    def __init__(self, using: str, alias: str) -> None:
        self._using = using
        self._alias = alias
        self._feed_seq = 0
        self._flagged: set[str] | None = None

    def changed(self) -> list[str]:
        """Return the queues with events since the previous call."""
        params = (self._alias, self._feed_seq)
        self._feed_seq, names = database.rows(self._using, _CHANGED, params)[0]
        return database.load_json(names) or []

    def flag_only(self, names: set[str]) -> None:
        """Set `QueueRecord.is_dormant` for these queues, and clear it for the store's others."""
        if self._flagged is None:
            rows = database.rows(self._using, _FLAGGED, (self._alias,))
            self._flagged = {name for (name,) in rows}
        for is_dormant, wrong in ((True, names - self._flagged), (False, self._flagged - names)):
            if wrong:
                database.run(self._using, Statement(_FLAG, (is_dormant, self._alias, list(wrong))))
        self._flagged = names
