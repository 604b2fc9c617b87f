"""The statements with which a caller saves its messages."""

from collections.abc import Sequence
from typing import Any, Final

from django.db import DatabaseError, connections

from coordination.celery_outbox import payloads, relay, row_sql
from coordination.celery_outbox.core.loss_rules import LEASE_US
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.row_sql import TABLE
from coordination.connections import celery_addresses
from coordination.connections.database_errors import ErrorKind, classify
from coordination.runtime import clock

_SAVE_IN_POSTGRESQL: Final = """
SELECT concord_celery_save_row(p_id => %(id)s, p_node => %(node)s, p_task_id => %(task_id)s,
    p_task => %(task)s, p_retries => %(retries)s, p_queue => %(queue)s, p_priority => %(priority)s,
    p_broker => %(broker)s, p_payload => %(payload)s, p_eta_us => %(eta_us)s,
    p_expires_us => %(expires_us)s, p_lease_us => %(lease_us)s)"""
_SAVE: Final = f"""
{{insert}} {TABLE} (id, node, task_id, task, retries, queue, priority, broker, state, payload,
    created_us, eta_us, expires_us, due_us)
VALUES (%(id)s, %(node)s, %(task_id)s, %(task)s, %(retries)s, %(queue)s, %(priority)s,
    %(broker)s, {row_sql.target(MessageEvent.SAVE)}, %(payload)s, {{now}}, %(eta_us)s,
    %(expires_us)s, {{now}} + %(lease_us)s) {{unless_present}}"""
_EXISTS: Final = f"SELECT 1 FROM {TABLE} WHERE id = %(id)s"
_DELETE: Final = f"DELETE FROM {TABLE} WHERE id {{among}}"


class NewMessages:
    """A caller's rows in one database. Only the methods that say so join a transaction."""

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


def _columns(task: OutgoingTask, *, lease_us: int) -> dict[str, Any]:
    message = task.message
    return {
        "id": task.id,
        "task_id": task.task_id[:255],
        "task": task.name[:255],
        "retries": task.retries,
        "queue": task.queue[:255],  # a plain str, even for the member of an enum
        "priority": message.priority,
        "broker": celery_addresses.of_app(task.app),
        "payload": payloads.to_payload(message, task.id),
        "eta_us": message.eta_us(task.app),
        "expires_us": message.expires_us(task.app),
        "lease_us": lease_us,
    }
