"""The statements with which the sweeper finds lost messages, and prunes ended ones."""

from collections import defaultdict
from typing import Any, Final

from coordination.celery_outbox import row_sql
from coordination.celery_outbox.core.states import CRASHES_MAX, ENDED, CeleryState, LossReason
from coordination.celery_outbox.portable_sql import PortableSql
from coordination.celery_outbox.row_sql import LEASE_END, TABLE, listed

BATCH_SIZE: Final = 1_000
SUSPECT: Final = f"is_suspect = true, due_us = {LEASE_END}"
"""The first look's assignments. A worker that has the message clears them within the lease."""
RESEND: Final = "is_suspect = false, owner = '', due_us = {now}, state = 'saved'"

_OF_NODE: Final = f"FROM {TABLE} WHERE node = %(node)s"
_LAPSED: Final = "state = 'running' AND due_us <= %(now_us)s"
_MAY_RERUN: Final = f"may_rerun AND payload IS NOT NULL AND crashes < {CRASHES_MAX}"
_NEXT_LANE: Final = f"""
SELECT queue, priority {_OF_NODE} AND state = 'sent'
    AND (queue, priority) > (%(queue)s, %(priority)s) ORDER BY queue, priority LIMIT 1"""
_IS_ANY_DUE: Final = f"SELECT min(due_us) <= %(now_us)s {_OF_NODE} AND state = 'sent'"
_IN_LANE: Final = "queue = %(queue)s AND priority = %(priority)s"
_STARTED: Final = ("running", "succeeded", "failed", "retried", "ignored")
_LAST_STARTED: Final = " UNION ALL ".join(
    f"SELECT max(created_us) {_OF_NODE} AND state = '{state}' AND {_IN_LANE}" for state in _STARTED
)
_NTH_NEWEST: Final = f"""
SELECT created_us {_OF_NODE} AND state = 'sent' AND {_IN_LANE}
ORDER BY created_us DESC LIMIT 1 OFFSET %(depth)s"""
_EXPIRED: Final = f"state IN {listed(ENDED)} AND due_us <= {{now}}"


class DueMessages:
    """The rows of one database, as the sweeper sees them. Raises `DATABASE_ERRORS`."""

    def __init__(self, using: str) -> None:
        self._sql = PortableSql(using)

    def now_us(self) -> int:
        """Return the database's time."""
        return int(self._sql.value("SELECT {now}"))

    def expire_runs(self, now_us: int) -> tuple[int, int]:
        """Look at the runs whose lease has ended. Return how many are resent, and how many lost."""
        crashed = f"error = '{LossReason.WORKER}', crashes = crashes + 1"
        suspects = f"{_LAPSED} AND is_suspect"
        resent = self.update(f"{crashed}, {RESEND}", f"{suspects} AND {_MAY_RERUN}", now_us=now_us)
        ending = row_sql.ending(CeleryState.LOST)
        lost = self.update(f"{crashed}, {ending}", suspects, now_us=now_us)
        self.update(SUSPECT, _LAPSED, now_us=now_us)
        return resent, lost

    def waiting_queues(self, now_us: int) -> dict[str, list[int]]:
        """Return the priorities of the sent messages of each queue, if any message is overdue."""
        lanes: dict[str, list[int]] = defaultdict(list)
        if self._sql.value(_IS_ANY_DUE, now_us=now_us):
            queue, priority = "", 0
            # One step in the index for each lane, where DISTINCT would read a whole backlog.
            while rows := self._sql.rows(_NEXT_LANE, queue=queue, priority=priority):
                queue, priority = rows[0]
                lanes[queue].append(priority)
        return lanes

    def last_started_us(self, queue: str, priority: int) -> int:
        """Return when the newest message that has started was saved, or 0."""
        rows = self._sql.rows(_LAST_STARTED, queue=queue, priority=priority)
        return max(int(created_us or 0) for (created_us,) in rows)

    def nth_newest_us(self, queue: str, priority: int, depth: int) -> int:
        """Return when the newest sent message beyond that many was saved, or 0."""
        return int(self._sql.value(_NTH_NEWEST, queue=queue, priority=priority, depth=depth) or 0)

    def count(self, where: str, *, limit: int, **params: Any) -> tuple[int, int]:
        """Return the number of rows, up to the limit, and their earliest `sent_us`."""
        found = f"SELECT sent_us {_OF_NODE} AND {where} LIMIT {limit}"
        ((count, sent_us),) = self._sql.rows(
            f"SELECT count(*), min(sent_us) FROM ({found}) found", **params
        )
        return int(count), int(sent_us or 0)

    def update(self, changes: str, where: str, **params: Any) -> int:
        """Change all rows that meet a condition, in batches. They must then cease to meet it."""
        total = 0
        while ids := self._find(where, **params):
            sql = f"UPDATE {TABLE} SET {changes} WHERE id {{among}} AND {where}"
            total += self._sql.change(sql, among=ids, **params)
            if len(ids) < BATCH_SIZE:
                break
        return total

    def prune(self) -> int:
        """Delete a batch of the ended rows whose time is up, and return their number."""
        if ids := self._find(_EXPIRED):
            self._sql.change(f"DELETE FROM {TABLE} WHERE id {{among}} AND {_EXPIRED}", among=ids)
        return len(ids)

    def _find(self, where: str, **params: Any) -> list[str]:
        sql = f"SELECT id {_OF_NODE} AND {where} LIMIT {BATCH_SIZE}"
        return [id_ for (id_,) in self._sql.rows(sql, **params)]
