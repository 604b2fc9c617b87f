"""The statements with which the sweeper finds lost messages, and prunes ended ones."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from functools import partial
from typing import Any, Final

from coordination.base import portable_sql
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import row_sql
from coordination.celery_outbox.core.loss_rules import HOLD_US
from coordination.celery_outbox.core.reasons import SweepReason
from coordination.celery_outbox.core.states import (
    CRASHES_MAX,
    ENDED,
    WITH_ERROR,
    CeleryState,
    LossReason,
)
from coordination.celery_outbox.core.transitions import TRANSITIONS, MessageEvent
from coordination.celery_outbox.core.vanishing import GoneMessage
from coordination.celery_outbox.row_sql import INDEXED_TABLE, LEASE_END, TABLE, has_state
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.replicas import is_replica

BATCH_SIZE: Final = 1_000
CHECK_ROWS: Final = 5_000
"""How many messages of one queue and priority a statement reads."""
FIRST_CHECK_ROWS: Final = 100
"""The same for the first statement, which is the only one for a backlog without a loss."""
CHECK_PAGES: Final = 20
"""How many such statements one check makes."""
SUSPECT: Final = f"is_suspect = true, due_us = {LEASE_END}"
"""The first check's assignments. A worker that has the message clears them within the lease."""
RESEND: Final = "is_suspect = false, owner = '', due_us = {now}"

# Each SELECT has the order of one index, so that no statistics can make it read a whole backlog.
_OF_NODE: Final = f"FROM {INDEXED_TABLE} WHERE node = %(node)s"
_SENT: Final = f"{_OF_NODE} AND {has_state(CeleryState.SENT)}"
# An equal priority would drop out of the order, which the index on `created_us` would then have.
_IN_LANE: Final = """
queue = %(queue)s AND priority BETWEEN %(priority)s AND %(priority)s AND broker {among}"""
_OLDEST_FIRST: Final = "ORDER BY priority, created_us"
_NEWEST_FIRST: Final = "ORDER BY priority DESC, created_us DESC"

_OVERDUE: Final = "due_us BETWEEN %(first_us)s AND %(now_us)s"
_LAPSED: Final = f"""
SELECT id, broker {_OF_NODE} AND {has_state(CeleryState.RUNNING)} AND {_OVERDUE} ORDER BY due_us"""
_LONG_OVERDUE: Final = {
    state: f"""
SELECT id, broker {_OF_NODE} AND {has_state(state)} AND {_OVERDUE}
ORDER BY due_us LIMIT %(limit)s"""
    for state in TRANSITIONS[MessageEvent.HOLD_FOREIGN].sources
}
_MAY_RERUN: Final = f"may_rerun AND payload IS NOT NULL AND crashes < {CRASHES_MAX}"
_NEXT_PRIORITY: Final = f"""
SELECT priority {_SENT} AND queue = %(queue)s AND priority > %(priority)s {_OLDEST_FIRST} LIMIT 1"""
_NEXT_QUEUE: Final = f"SELECT queue {_SENT} AND queue > %(queue)s ORDER BY queue LIMIT 1"
_LAST_STARTED: Final = " UNION ALL ".join(
    f"SELECT (SELECT created_us {_OF_NODE} AND {has_state(state)} AND {_IN_LANE} "
    f"{_NEWEST_FIRST} LIMIT 1)"
    for state in (CeleryState.RUNNING, *sorted(TRANSITIONS[MessageEvent.END_RUN].targets))
)
_NTH_NEWEST: Final = f"""
SELECT created_us {_SENT} AND {_IN_LANE} AND sent_us <= %(now_us)s AND eta_us <= %(now_us)s
{_NEWEST_FIRST} LIMIT 1 OFFSET %(skipped)s"""
# `created_us` is the earliest time at which a copy can have entered the queue. The latest is its
# last send, its return by a worker, or its ETA if the broker delays it.
# The index cannot end this scan at `before_us`, so later rows count towards the limit.
_GONE: Final = f"""
SELECT id, is_suspect, created_us, sent_us, seen_us, due_us, eta_us, expires_us, losses,
    payload IS NOT NULL, error = '{LossReason.RETURNED}'
{_SENT} AND {_IN_LANE} AND created_us >= %(from_us)s AND (is_suspect OR due_us <= %(now_us)s)
    AND ({{greatest}}(sent_us, seen_us, eta_us) < %(before_us)s OR created_us >= %(before_us)s)
{_OLDEST_FIRST} LIMIT %(limit)s"""
_LAST_HELD: Final = f"""
SELECT max(due_us) FROM (
    SELECT due_us, reason {_OF_NODE} AND {has_state(CeleryState.HELD)} AND queue = %(queue)s
    {_NEWEST_FIRST} LIMIT %(limit)s
) newest WHERE reason NOT IN ('{SweepReason.UNCONFIRMED}', '{SweepReason.OTHER_BROKER}',
    '{SweepReason.REFUSED}', '{SweepReason.PARTLY_REFUSED}')"""
_HELD_BY: Final = f"""
SELECT id {_SENT} AND due_us BETWEEN {{now}} AND {{now}} + {HOLD_US} AND owner = %(holder)s
ORDER BY due_us LIMIT %(limit)s"""
_EXPIRED: Final = " UNION ALL ".join(
    f"SELECT * FROM (SELECT id, state, retained {_OF_NODE} AND {has_state(state)} AND {_OVERDUE} "
    f"ORDER BY due_us LIMIT %(limit)s) of_{state}"
    for state in ENDED
)
_PRUNE: Final = f"""
DELETE FROM {INDEXED_TABLE}
WHERE id {{among}} AND {row_sql.allows(MessageEvent.PRUNE)} AND due_us + 0 <= {{now}}"""
# The addition leaves the choice of rows to the primary key.
_IS_OVERDUE: Final = "due_us + 0 <= %(now_us)s"
_PURGED: Final = f"reason = '{SweepReason.PURGED}'"
_DISCARD_PURGED: Final = row_sql.update(
    MessageEvent.CONFIRM_DROP, _PURGED, where=f"id {{among}} AND {_IS_OVERDUE}"
)


def _forget_failure_sql() -> str:
    until_us = f"""CASE WHEN {has_state(CeleryState.REVOKED)}
    THEN {row_sql.kept_until("ended_us", expects_copy=True)}
    ELSE {row_sql.kept_until("ended_us")} END"""
    return f"""
UPDATE {INDEXED_TABLE} SET due_us = {until_us}, payload = NULL, failure = NULL
WHERE id {{among}} AND {row_sql.allows(MessageEvent.PRUNE)} AND due_us + 0 <= {{now}}
    AND {until_us} > {{now}}"""


def has_outbox(using: str) -> bool:
    """Return whether a database can have rows that the sweeper may change."""
    return portable_sql.is_supported(using) and not is_replica(using) and has_table(using, TABLE)


class DueMessages:
    """The rows of one database, as the sweeper sees them. Raises `DATABASE_ERRORS`."""

    def __init__(self, using: str, brokers: Sequence[str] = ("",)) -> None:
        """The searches of a queue find only the rows that were made for these brokers."""
        self.using = using
        self._sql = PortableSql(using)
        self._brokers = brokers

    def now_us(self) -> int:
        """Return the database's time."""
        return int(self._sql.value("SELECT {now}"))

    def expire_runs(
        self, now_us: int, *, first_us: int = 0, other_brokers: Collection[str] = ()
    ) -> tuple[int, int]:
        """Check the runs whose lease has ended. Return how many are resent, and how many lost."""
        lapsed = self._sql.rows(_LAPSED, first_us=first_us, now_us=now_us)
        ids = [id_ for id_, broker in lapsed if broker not in other_brokers]
        change = partial(self._change, ids, now_us=now_us)
        crashed = f"error = '{LossReason.WORKER}', crashes = crashes + 1"
        rerun = f"{crashed}, reason = '{SweepReason.WORKER_DIED}', {RESEND}"
        confirmed = f"{_IS_OVERDUE} AND is_suspect"
        resent = change(MessageEvent.RERUN, rerun, f"{confirmed} AND {_MAY_RERUN}")
        lost = change(MessageEvent.LOSE_RUN, crashed, confirmed)
        change(MessageEvent.SUSPECT_RUN, SUSPECT, _IS_OVERDUE)
        return resent, lost

    def hold_unwatched(
        self, state: CeleryState, *, first_us: int, until_us: int, watched: Collection[str]
    ) -> int:
        """Hold the oldest rows of other brokers that were due by a time. Return their number."""
        params = {"first_us": first_us, "now_us": until_us, "limit": BATCH_SIZE}
        oldest = self._sql.rows(_LONG_OVERDUE[state], **params)
        ids = [id_ for id_, broker in oldest if broker not in watched]
        changes = f"reason = '{SweepReason.OTHER_BROKER}'"
        return self.change_overdue(ids, MessageEvent.HOLD_FOREIGN, changes, now_us=until_us)

    def end_holds(self, holder: str) -> None:
        """End the leases of the messages that were waiting in a silent worker."""
        changes = "owner = '', due_us = {greatest}(eta_us, {now})"
        while ids := self._ids(_HELD_BY, holder=holder, limit=BATCH_SIZE):
            self._change(ids, MessageEvent.END_HOLD, changes, "owner = %(holder)s", holder=holder)

    def waiting_queues(self) -> dict[str, list[int]]:
        """Return the priorities of the sent messages of each queue."""
        lanes: dict[str, list[int]] = defaultdict(list)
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
        rows = self._sql.rows(_LAST_STARTED, **self._lane(queue, priority))
        return max(int(created_us or 0) for (created_us,) in rows)

    def nth_newest_us(self, queue: str, priority: int, number: int, *, now_us: int) -> int:
        """Return when that one of the messages sent by `now_us` was saved, or 0."""
        params = self._lane(queue, priority) | {"skipped": number - 1, "now_us": now_us}
        return int(self._sql.value(_NTH_NEWEST, **params) or 0)

    def gone(self, queue: str, priority: int, *, before_us: int, now_us: int) -> list[GoneMessage]:
        """Return the oldest overdue or suspect messages that were sent before a time."""
        params = self._lane(queue, priority) | {"before_us": before_us, "now_us": now_us}
        found: dict[str, GoneMessage] = {}
        from_us = 0
        for _ in range(CHECK_PAGES):
            limit = CHECK_ROWS if from_us else min(FIRST_CHECK_ROWS, CHECK_ROWS)
            rows = self._sql.rows(_GONE, from_us=from_us, limit=limit, **params)
            page = [GoneMessage(*row) for row in rows]
            found |= {message.id: message for message in page if message.created_us < before_us}
            if len(page) < limit or not from_us < page[-1].created_us < before_us:
                break
            from_us = page[-1].created_us
        return list(found.values())

    def last_held_us(self, queue: str) -> int:
        """Return when a message that had vanished from a queue was last held, or 0."""
        return int(self._sql.value(_LAST_HELD, queue=queue, limit=BATCH_SIZE) or 0)

    def change_overdue(
        self, ids: Sequence[str], event: MessageEvent, changes: str, *, now_us: int
    ) -> int:
        """Change those of these sent rows that no worker has claimed or renewed meanwhile."""
        return self._change(ids, event, changes, _IS_OVERDUE, now_us=now_us)

    def discard_purged(self, ids: Sequence[str], *, now_us: int) -> set[str]:
        """Like `change_overdue`, for a batch that a purge has removed. Return the changed ids."""
        rows = self._sql.change_and_read(
            _DISCARD_PURGED, "id", where=f"id {{among}} AND {_PURGED}", among=ids, now_us=now_us
        )
        return {id_ for (id_,) in rows}

    def prune(self, now_us: int, *, first_us: int = 0) -> int:
        """Delete a batch of the ended rows whose time is up, and return their number."""
        params = {"first_us": first_us, "now_us": now_us, "limit": BATCH_SIZE}
        rows = self._sql.rows(f"{_EXPIRED} LIMIT %(limit)s", **params)
        if with_texts := [id_ for id_, state, retained in rows if retained or state in WITH_ERROR]:
            self._sql.change(_forget_failure_sql(), among=with_texts)
        if rows:
            self._sql.change(_PRUNE, among=[id_ for id_, *_ in rows])
        return len(rows)

    def _lane(self, queue: str, priority: int) -> dict[str, Any]:
        return {"queue": queue, "priority": priority, "among": self._brokers}

    def _ids(self, sql: str, **params: Any) -> list[str]:
        return [id_ for (id_,) in self._sql.rows(sql, **params)]

    def _change(
        self, ids: Sequence[str], event: MessageEvent, changes: str, where: str, **params: Any
    ) -> int:
        def statement(more: str) -> str:
            return row_sql.update(event, changes + more, where=f"id {{among}} AND {where}")

        if ids and CeleryState.LOST in TRANSITIONS[event].targets:
            from coordination.celery_outbox import secret_removal  # it imports Celery

            return secret_removal.end_rows(self._sql, statement, ids, CeleryState.LOST, **params)
        return self._sql.change_in_batches(statement(""), ids, BATCH_SIZE, **params)
