"""The statements with which the sweeper finds lost messages, and prunes ended ones."""

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from coordination.celery_outbox import portable_sql, row_sql
from coordination.celery_outbox.core.loss_rules import HOLD_US
from coordination.celery_outbox.core.states import CRASHES_MAX, ENDED, CeleryState, LossReason
from coordination.celery_outbox.core.transitions import TRANSITIONS, MessageEvent
from coordination.celery_outbox.core.vanishing import GoneMessage
from coordination.celery_outbox.portable_sql import PortableSql
from coordination.celery_outbox.row_sql import INDEXED_TABLE, LEASE_END, TABLE, has_state
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.replicas import is_replica

BATCH_SIZE: Final = 1_000
CHECK_ROWS: Final = 5_000
"""How many messages of one queue and priority a check considers."""
SUSPECT: Final = f"is_suspect = true, due_us = {LEASE_END}"
"""The first check's assignments. A worker that has the message clears them within the lease."""
RESEND: Final = "is_suspect = false, owner = '', due_us = {now}"

# Each SELECT has the order of one index, so that no statistics can make it read a whole backlog.
_OF_NODE: Final = f"FROM {INDEXED_TABLE} WHERE node = %(node)s"
_SENT: Final = f"{_OF_NODE} AND {has_state(CeleryState.SENT)}"
# An equal priority would drop out of the order, which the index on `created_us` would then have.
_IN_LANE: Final = "queue = %(queue)s AND priority BETWEEN %(priority)s AND %(priority)s"
_OLDEST_FIRST: Final = "ORDER BY priority, created_us"
_NEWEST_FIRST: Final = "ORDER BY priority DESC, created_us DESC"

_LAPSED: Final = f"""
SELECT id {_OF_NODE} AND {has_state(CeleryState.RUNNING)} AND due_us <= %(now_us)s
ORDER BY due_us"""
_MAY_RERUN: Final = f"may_rerun AND payload IS NOT NULL AND crashes < {CRASHES_MAX}"
_FIRST_DUE: Final = f"SELECT due_us {_SENT} ORDER BY due_us LIMIT 1"
_FIRST_DUE_RUN: Final = f"""
SELECT due_us {_OF_NODE} AND {has_state(CeleryState.RUNNING)} ORDER BY due_us LIMIT 1"""
_NEXT_PRIORITY: Final = f"""
SELECT priority {_SENT} AND queue = %(queue)s AND priority > %(priority)s {_OLDEST_FIRST} LIMIT 1"""
_NEXT_QUEUE: Final = f"SELECT queue {_SENT} AND queue > %(queue)s ORDER BY queue LIMIT 1"
_LAST_STARTED: Final = " UNION ALL ".join(
    f"SELECT (SELECT created_us {_OF_NODE} AND {has_state(state)} AND {_IN_LANE} "
    f"{_NEWEST_FIRST} LIMIT 1)"
    for state in (CeleryState.RUNNING, *sorted(TRANSITIONS[MessageEvent.END_RUN].targets))
)
_NTH_NEWEST: Final = f"""
SELECT created_us {_SENT} AND {_IN_LANE} AND sent_us <= %(now_us)s
{_NEWEST_FIRST} LIMIT 1 OFFSET %(skipped)s"""
_PURGED: Final = "'purged'"
"""The `owner` of a sent row that may have been in the queue during a purge."""
# `created_us` is the earliest time at which a copy was published, and `sent_us` the latest.
# The index cannot end this scan at `before_us`, so later rows count towards the limit.
_GONE: Final = f"""
SELECT id, is_suspect, due_us, sent_us, eta_us, expires_us, losses, has_payload, owner = {_PURGED}
FROM (
    SELECT id, is_suspect, due_us, sent_us, eta_us, expires_us, losses, owner, created_us,
        payload IS NOT NULL AS has_payload
    {_SENT} AND {_IN_LANE} AND (is_suspect OR due_us <= %(now_us)s)
        AND (sent_us < %(before_us)s OR created_us >= %(before_us)s)
    {_OLDEST_FIRST} LIMIT %(limit)s
) oldest WHERE created_us < %(before_us)s"""
_NEWEST: Final = f"""
SELECT id {_SENT} AND {_IN_LANE} AND created_us < %(before_us)s {_NEWEST_FIRST} LIMIT %(limit)s"""
_HELD_BY: Final = f"""
SELECT id {_SENT} AND due_us BETWEEN {{now}} AND {{now}} + {HOLD_US} AND owner = %(holder)s
ORDER BY due_us LIMIT %(limit)s"""
_COUNT_SENT: Final = f"""
SELECT count(*) FROM (SELECT 1 {_SENT} AND queue = %(queue)s {_OLDEST_FIRST} LIMIT %(limit)s) found
"""
_EXPIRED: Final = " UNION ALL ".join(
    f"SELECT id FROM (SELECT id {_OF_NODE} AND {has_state(state)} AND due_us <= {{now}} "
    f"ORDER BY due_us LIMIT %(limit)s) of_{state}"
    for state in ENDED
)
_PRUNE: Final = f"""
DELETE FROM {INDEXED_TABLE}
WHERE id {{among}} AND {row_sql.allows(MessageEvent.PRUNE)} AND due_us + 0 <= {{now}}"""
# The addition leaves the choice of rows to the primary key.
_IS_OVERDUE: Final = "due_us + 0 <= %(now_us)s"


def has_outbox(using: str) -> bool:
    """Return whether a database can have rows that the sweeper may change."""
    return portable_sql.is_supported(using) and not is_replica(using) and has_table(using, TABLE)


class DueMessages:
    """The rows of one database, as the sweeper sees them. Raises `DATABASE_ERRORS`."""

    def __init__(self, using: str) -> None:
        self.using = using
        self._sql = PortableSql(using)

    def now_us(self) -> int:
        """Return the database's time."""
        return int(self._sql.value("SELECT {now}"))

    def has_overdue(self, now_us: int) -> bool:
        """Return whether the lease of any sent or running message has ended."""
        first_due_us = (self._sql.value(sql) for sql in (_FIRST_DUE, _FIRST_DUE_RUN))
        return any(due_us is not None and due_us <= now_us for due_us in first_due_us)

    def expire_runs(self, now_us: int) -> tuple[int, int]:
        """Check the runs whose lease has ended. Return how many are resent, and how many lost."""
        ids = self._ids(_LAPSED, now_us=now_us)
        change = partial(self._change, ids, now_us=now_us)
        crashed = f"error = '{LossReason.WORKER}', crashes = crashes + 1"
        confirmed = f"{_IS_OVERDUE} AND is_suspect"
        resent = change(MessageEvent.RERUN, f"{crashed}, {RESEND}", f"{confirmed} AND {_MAY_RERUN}")
        lost = change(MessageEvent.LOSE_RUN, crashed, confirmed)
        change(MessageEvent.SUSPECT_RUN, SUSPECT, _IS_OVERDUE)
        return resent, lost

    def end_holds(self, holder: str) -> None:
        """End the leases of the messages that were waiting in a silent worker."""
        changes = "owner = '', due_us = {greatest}(eta_us, {now})"
        while ids := self._ids(_HELD_BY, holder=holder, limit=BATCH_SIZE):
            self._change(ids, MessageEvent.END_HOLD, changes, "owner = %(holder)s", holder=holder)

    def waiting_queues(self, now_us: int) -> dict[str, list[int]]:
        """Return the priorities of the sent messages of each queue, if any message is overdue."""
        lanes: dict[str, list[int]] = defaultdict(list)
        due_us = self._sql.value(_FIRST_DUE)
        if due_us is None or due_us > now_us:
            return lanes
        # One step in the index for each lane, where DISTINCT would read a whole backlog.
        queue = ""
        while queue := self._sql.value(_NEXT_QUEUE, queue=queue):
            priority = -1
            while rows := self._sql.rows(_NEXT_PRIORITY, queue=queue, priority=priority):
                ((priority,),) = rows
                lanes[queue].append(priority)
        return lanes

    def last_started_us(self, queue: str, priority: int) -> int:
        """Return when the newest message that has started was saved, or 0."""
        rows = self._sql.rows(_LAST_STARTED, queue=queue, priority=priority)
        return max(int(created_us or 0) for (created_us,) in rows)

    def nth_newest_us(self, queue: str, priority: int, number: int, *, now_us: int) -> int:
        """Return when that one of the messages sent by `now_us` was saved, or 0."""
        params = {"queue": queue, "priority": priority, "skipped": number - 1, "now_us": now_us}
        return int(self._sql.value(_NTH_NEWEST, **params) or 0)

    def gone(self, queue: str, priority: int, *, before_us: int, now_us: int) -> list[GoneMessage]:
        """Return the oldest overdue or suspect messages that were sent before a time."""
        params = {"queue": queue, "priority": priority, "before_us": before_us, "now_us": now_us}
        return [GoneMessage(*row) for row in self._sql.rows(_GONE, limit=CHECK_ROWS, **params)]

    def count_sent(self, queue: str, *, limit: int) -> int:
        """Return the number of a queue's sent rows, up to the limit."""
        return int(self._sql.value(_COUNT_SENT, queue=queue, limit=limit))

    def note_purge(self, queue: str, priority: int, *, before_us: int) -> None:
        """Mark the newest messages from before a purge. Older ones are too many to overlook."""
        params = {"queue": queue, "priority": priority, "before_us": before_us}
        ids = self._ids(_NEWEST, limit=CHECK_ROWS, **params)
        where = f"sent_us < %(before_us)s AND owner <> {_PURGED}"
        self._change(ids, MessageEvent.SUSPECT, f"owner = {_PURGED}", where, before_us=before_us)

    def change_overdue(
        self, ids: Sequence[str], event: MessageEvent, changes: str, *, now_us: int
    ) -> int:
        """Change those of these sent rows that no worker has claimed or renewed meanwhile."""
        return self._change(ids, event, changes, _IS_OVERDUE, now_us=now_us)

    def prune(self) -> int:
        """Delete a batch of the ended rows whose time is up, and return their number."""
        if ids := self._ids(f"{_EXPIRED} LIMIT %(limit)s", limit=BATCH_SIZE):
            self._sql.change(_PRUNE, among=ids)
        return len(ids)

    def _ids(self, sql: str, **params: Any) -> list[str]:
        return [id_ for (id_,) in self._sql.rows(sql, **params)]

    def _change(
        self, ids: Sequence[str], event: MessageEvent, changes: str, where: str, **params: Any
    ) -> int:
        sql = row_sql.update(event, changes, where=f"id {{among}} AND {where}")
        return self._sql.change_in_batches(sql, ids, BATCH_SIZE, **params)
