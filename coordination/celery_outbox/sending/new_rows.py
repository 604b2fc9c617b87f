"""The statements with which a caller saves its messages."""

import json
from base64 import b64encode
from collections.abc import Sequence
from typing import Any, Final

from django.db import DatabaseError, connections

from coordination import conf
from coordination.celery_outbox import payloads, relay, row_sql
from coordination.celery_outbox.core.loss_rules import LEASE_US
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.row_sql import INDEXED_TABLE, TABLE
from coordination.connections.celery import addresses as celery_addresses
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db import atomic_blocks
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
# The sweeper orders by `created_us`. An insert takes longer than the microsecond that it adds.
_SAVE_MANY_IN_POSTGRESQL: Final = f"""
INSERT INTO {TABLE} (id, node, task_id, task, retries, queue, priority, broker, state, payload,
    created_us, eta_us, expires_us, due_us)
SELECT id, %s, task_id, task, retries, queue, priority, broker, {row_sql.target(MessageEvent.SAVE)},
    decode(payload, 'base64'), {{now}} + position, eta_us, expires_us, {{now}} + position + lease_us
FROM json_to_recordset(%s) AS new (position int, id text, task_id text, task text, retries int,
    queue text, priority int, broker text, payload text, eta_us bigint, expires_us bigint,
    lease_us bigint)
ON CONFLICT DO NOTHING RETURNING 1"""
_EXISTING: Final = f"SELECT id FROM {INDEXED_TABLE} WHERE id {{among}}"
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

    def save_many_in_transaction(self, connection: Any, tasks: Sequence[OutgoingTask]) -> None:
        """Insert rows with one statement, in a PostgreSQL transaction that is known to write."""
        now = clock.monotonic()
        records = []
        for position, task in enumerate(tasks):
            task.leased_at = now
            columns = _columns(task, lease_us=LEASE_US)
            payload = b64encode(columns["payload"]).decode()
            records.append(columns | {"position": position, "payload": payload})
        sql, _ = self._sql.render(_SAVE_MANY_IN_POSTGRESQL, {})
        atomic_blocks.run_unobserved(connection, sql, conf.current().node, json.dumps(records))

    def exists(self, row_id: str) -> bool:
        """Return whether a row has committed."""
        return bool(self.existing([row_id]))

    def existing(self, ids: Sequence[str]) -> set[str]:
        """Return those of the ids whose rows have committed."""
        return {row_id for (row_id,) in self._sql.rows(_EXISTING, among=ids)}

    def existing_in_transaction(self, ids: Sequence[str]) -> set[str]:
        """Return those of the ids whose rows no savepoint of the open transaction has undone."""
        with connections[self.using].cursor() as cursor:
            cursor.execute(*self._sql.render(_EXISTING, {"among": ids}))
            return {row_id for (row_id,) in cursor.fetchall()}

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
        "expires_us": message.expires_us(task.app, task.queue),
        "lease_us": lease_us,
    }
