"""The statements with which callers and the sweeper save and publish messages."""

import secrets
from collections.abc import Sequence
from typing import Any, Final

from django.db import DatabaseError, connections

from coordination.celery_outbox import payloads, relay, row_sql
from coordination.celery_outbox.core.loss_rules import LEASE_US
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.row_sql import INDEXED_TABLE, LEASE_END, TABLE, WAIT_END
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.statements import Row
from coordination.runtime import clock

_SAVE_IN_POSTGRESQL: Final = """
SELECT concord_celery_save(p_id => %(id)s, p_node => %(node)s, p_task_id => %(task_id)s,
    p_task => %(task)s, p_retries => %(retries)s, p_queue => %(queue)s, p_priority => %(priority)s,
    p_payload => %(payload)s, p_eta_us => %(eta_us)s, p_expires_us => %(expires_us)s,
    p_lease_us => %(lease_us)s)"""
_SAVE: Final = f"""
{{insert}} {TABLE} (id, node, task_id, task, retries, queue, priority, state, payload, created_us,
    eta_us, expires_us, due_us)
VALUES (%(id)s, %(node)s, %(task_id)s, %(task)s, %(retries)s, %(queue)s, %(priority)s,
    {row_sql.target(MessageEvent.SAVE)}, %(payload)s, {{now}}, %(eta_us)s, %(expires_us)s,
    {{now}} + %(lease_us)s) {{unless_present}}"""
_EXISTS: Final = f"SELECT 1 FROM {TABLE} WHERE id = %(id)s"
_DELETE: Final = f"DELETE FROM {TABLE} WHERE id {{among}}"
_DUE: Final = f"""
SELECT id FROM {INDEXED_TABLE}
WHERE node = %(node)s AND {row_sql.has_state(CeleryState.SAVED)} AND due_us <= {{now}}
ORDER BY due_us LIMIT %(limit)s"""
_UNSENT: Final = f"SELECT id, state, owner FROM {INDEXED_TABLE} WHERE id {{among}}"
_TAKE: Final = row_sql.update(
    MessageEvent.LEASE,
    f"owner = %(owner)s, due_us = {LEASE_END}",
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
    """The saved rows of one database. Only the methods that say so join a transaction."""

    def __init__(self, using: str) -> None:
        self.using = using
        self._sql = relay.sql_for(using)

    def save(self, task: OutgoingTask) -> bool | None:
        """Insert a row. Return whether it is new, or None if the database is read-only."""
        params = _columns(task, lease_us=LEASE_US)
        if self._sql.is_postgresql:
            is_new: bool | None = self._sql.value(_SAVE_IN_POSTGRESQL, **params)
            return is_new
        return bool(self._sql.change(_SAVE, **params))

    def save_soon(self, task: OutgoingTask) -> None:
        """Like `save`, but leave the row to a worker's main process, which outlasts an outage."""
        self._sql.change_soon(_SAVE, **_columns(task, lease_us=LEASE_US))

    def save_in_transaction(self, task: OutgoingTask, *, is_left_to_sweeper: bool) -> bool | None:
        """Like `save`, but on Django's connection."""
        params = _columns(task, lease_us=0 if is_left_to_sweeper else LEASE_US)
        if not is_left_to_sweeper:
            task.leased_at = clock.monotonic()
        with connections[self.using].cursor() as cursor:
            if self._sql.is_postgresql:
                cursor.execute(*self._sql.render(_SAVE_IN_POSTGRESQL, params))
                is_new: bool | None = cursor.fetchone()[0]
                return is_new
            try:
                cursor.execute(*self._sql.render(_SAVE, params))
            except DatabaseError as error:  # after which these databases keep the transaction
                if classify(error) is ErrorKind.READ_ONLY:
                    return None
                raise
            return bool(cursor.rowcount)

    def exists(self, row_id: str) -> bool:
        """Return whether a row has committed."""
        return bool(self._sql.rows(_EXISTS, id=row_id))

    def exists_in_transaction(self, row_id: str) -> bool:
        """Return whether the open transaction has a row, which a savepoint may have undone."""
        with connections[self.using].cursor() as cursor:
            cursor.execute(_EXISTS, {"id": row_id})
            return cursor.fetchone() is not None

    def delete_in_transaction(self, row_id: str) -> bool:
        """Delete a row in the open transaction. Return whether it was there."""
        with connections[self.using].cursor() as cursor:
            cursor.execute(*self._sql.render(_DELETE, {"among": [row_id]}))
            return bool(cursor.rowcount)

    def delete(self, ids: Sequence[str]) -> None:
        """Delete rows."""
        self._sql.change(_DELETE, among=ids)

    def due(self, *, limit: int) -> list[str]:
        """Return the ids of the saved rows that no sender has a lease on."""
        return [id_ for (id_,) in self._sql.rows(_DUE, limit=limit)]

    def untouched(self, ids: Sequence[str]) -> set[str]:
        """Return those of the ids whose rows are committed, and that no sender has taken."""
        rows = self._sql.rows(_UNSENT, among=ids)
        return {id_ for id_, state, owner in rows if state == CeleryState.SAVED and not owner}

    def take(self, ids: Sequence[str], columns: str = "id") -> list[Row]:
        """Lease those of the rows that are committed and unsent, and return their columns."""
        owner = secrets.token_hex(16)
        return self._sql.change_and_read(_TAKE, columns, where=_TAKEN, among=ids, owner=owner)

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


def _columns(task: OutgoingTask, *, lease_us: int) -> dict[str, Any]:
    message = task.message
    return {
        "id": task.id,
        "task_id": task.task_id[:255],
        "task": task.name[:255],
        "retries": task.retries,
        "queue": task.queue[:255],  # a plain str, even for the member of an enum
        "priority": message.priority,
        "payload": payloads.to_payload(message, task.id),
        "eta_us": message.eta_us(task.app),
        "expires_us": message.expires_us(task.app),
        "lease_us": lease_us,
    }
