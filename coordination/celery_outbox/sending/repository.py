"""The statements with which callers and the sweeper publish saved messages."""

import secrets
from collections.abc import Sequence
from typing import Final

from coordination.celery_outbox import relay, row_sql
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.row_sql import INDEXED_TABLE, LEASE_END, WAIT_END
from coordination.connections.statements import Row

_DUE: Final = f"""
SELECT id FROM {INDEXED_TABLE}
WHERE node = %(node)s AND {row_sql.has_state(CeleryState.SAVED)}
    AND due_us > %(after_us)s AND due_us <= {{now}} AND broker {{among}}
ORDER BY due_us LIMIT %(limit)s"""
_UNSENT: Final = f"SELECT id, state, owner FROM {INDEXED_TABLE} WHERE id {{among}}"
_TAKE: Final = row_sql.update(
    MessageEvent.LEASE,
    f"owner = %(owner)s, due_us = {LEASE_END}, broker = COALESCE(NULLIF(%(broker)s, ''), broker)",
    where="id {among} AND (owner = '' OR due_us <= {now}) AND {unflushed}",
)
_TAKEN: Final = "id {among} AND owner = %(owner)s"
_IS_UNSENT: Final = row_sql.allows(MessageEvent.PUBLISH)
# A worker may have claimed the row already.
_SENT: Final = f"""
UPDATE {INDEXED_TABLE} SET sends = sends + 1, sent_us = {{now}},
    due_us = CASE WHEN {_IS_UNSENT} THEN {WAIT_END} ELSE due_us END,
    error = CASE WHEN {_IS_UNSENT} THEN '' ELSE error END,
    state = CASE WHEN {_IS_UNSENT} THEN {row_sql.target(MessageEvent.PUBLISH)} ELSE state END
WHERE id {{among}} AND {{unflushed}}"""
_POSTPONE: Final = row_sql.update(
    MessageEvent.LEASE,
    "due_us = {now} + %(delay_us)s, error = %(error)s",
    where="id {among} AND {unflushed}",
)


class SavedMessages:
    """The saved rows of one database. No method joins a transaction."""

    def __init__(self, using: str) -> None:
        self.using = using
        self._sql = relay.sql_for(using)

    def due(self, *, limit: int, brokers: Sequence[str] = ("",), after_us: int = 0) -> list[str]:
        """Return the ids of these brokers' saved rows whose lease has ended since `after_us`."""
        rows = self._sql.rows(_DUE, among=list(brokers), after_us=after_us or -1, limit=limit)
        return [id_ for (id_,) in rows]

    def untouched(self, ids: Sequence[str]) -> set[str]:
        """Return those of the ids whose rows are committed, and that no sender has taken."""
        rows = self._sql.rows(_UNSENT, among=ids)
        return {id_ for id_, state, owner in rows if state == CeleryState.SAVED and not owner}

    def take(self, ids: Sequence[str], columns: str = "id", *, broker: str = "") -> list[Row]:
        """Lease those of the rows that are committed and unsent, and return their columns."""
        owner = secrets.token_hex(16)
        return self._sql.change_and_read(
            _TAKE, columns, where=_TAKEN, among=ids, owner=owner, broker=broker
        )

    def mark_sent(self, tasks: Sequence[OutgoingTask]) -> None:
        """Record that the broker has confirmed these messages.

        If this is lost, the sweeper sends a second copy. It therefore need not be awaited.
        """
        if claimable := [task.id for task in tasks if task.queue]:
            self._sql.change_soon(_SENT, among=claimable)
        if others := [task.id for task in tasks if not task.queue]:
            changes = "sends = sends + 1, sent_us = {now}, error = ''"
            sql = row_sql.update(MessageEvent.PUBLISH_UNFOLLOWED, changes, where="id {among}")
            self._sql.change(sql, among=others)

    def postpone(self, ids: Sequence[str], error: Exception, *, delay_s: float) -> None:
        """Record why these rows stay unsent, and end their lease after the delay."""
        name, delay_us = type(error).__name__, round(delay_s * 1_000_000)
        self._sql.change(_POSTPONE, among=ids, error=name, delay_us=delay_us)
