"""Saves messages in the caller's transaction, and sends early those for which the caller waits."""

import logging
from collections.abc import Callable, Collection, Iterable, Iterator

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.base import portable_sql
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.row_sql import TABLE
from coordination.celery_outbox.sending import uncommitted
from coordination.celery_outbox.sending.new_rows import NewMessages
from coordination.celery_outbox.sending.row_buffer import RowBuffer
from coordination.celery_outbox.sending.uncommitted import (
    UncommittedTask,
    UncommittedTasks,
    UnsavedTask,
)
from coordination.connections.celery import messages as celery_messages
from coordination.connections.django_db import atomic_blocks, patches, transaction_events
from coordination.connections.django_db.atomic_blocks import used_connections
from coordination.connections.django_db.database import has_transaction
from coordination.connections.django_db.introspection import has_table
from coordination.routers import migrate_advice
from coordination.runtime import clock

logger = logging.getLogger(__name__)


def open_database() -> str | None:
    """Return the database whose commit publishes a task that this thread sends now, or None."""
    aliases = atomic_blocks.open_aliases() or [
        each.alias for each in used_connections() if _commits_manually(each)
    ]
    if not aliases:
        return None
    if DEFAULT_DB_ALIAS in aliases:
        using = DEFAULT_DB_ALIAS
    else:
        using = min(aliases, key=lambda alias: bool(connections.settings[alias]["TEST"]["MIRROR"]))
    group = transaction_events.group_of(connections[using])
    return using if group is None else group.database_for_messages(None)


def save(task: OutgoingTask, using: str) -> bool:
    """Make a task depend on the open transaction. Return False if that one cannot write."""
    connection = connections[using]
    if atomic_blocks.is_doomed(connection):
        _withhold(task, connection)
        return True
    if not portable_sql.is_supported(using) or not has_table(using, TABLE):
        return _send_from_hook(task, connection)
    pending = _pending_for(connection)
    if pending is None or pending.buffer is None or not pending.buffer.add(task):
        is_left = transaction_events.of(connection).rejects_hooks
        if NewMessages(using).save_in_transaction(task, is_left_to_sweeper=is_left) is None:
            return False
    if pending is None:
        buffer = RowBuffer(connection) if _is_plain(connection) else None
        pending = UncommittedTasks(connection, buffer)
        transaction_events.subscribe_to_end(connection, pending)
    if pending.buffer is not None:
        pending.buffer.can_write = True
    row = UncommittedTask(task, using)
    if (group := transaction_events.group_of(connection)) is not None:
        group.add_outbox_write(row)
    pending.add(row)
    return True


def send_awaited(task_ids: Collection[str]) -> None:
    """Send the uncommitted messages that lead to these results, or the wait would never end."""
    for pending in list(_pending_of(used_connections())):
        _send_early(pending, lambda task: any(map(task.message.mentions, task_ids)))


def send_if_polled(task_id: str) -> None:
    """Count a read of a result. If the caller keeps polling, send what leads to that result."""
    for pending in list(_pending_of(used_connections())):
        if pending.polls.is_waiting(task_id, clock.monotonic()):
            _send_with_group(pending, task_id)


def _send_with_group(pending: UncommittedTasks, task_id: str) -> None:
    """Send a task's whole group, whose `ready()` reads no further than the first that is not."""
    awaited = [row.task for row in pending.rows if row.task.message.mentions(task_id)]
    ids = {task.id for task in awaited}
    groups = {task.message.headers.get("group") for task in awaited} - {None}
    _send_early(pending, lambda task: task.id in ids or task.message.headers.get("group") in groups)


def _send_early(pending: UncommittedTasks, is_awaited: Callable[[OutgoingTask], bool]) -> None:
    for row in [row for row in pending.rows if not row.is_sent and is_awaited(row.task)]:
        task, rows = row.task, NewMessages(row.using)
        pending.flush()
        if rows.existing_in_transaction([task.id]):
            logger.warning(
                "The Celery task %s is sent before its transaction commits, because the caller "
                "waits for its result. Call get() after the transaction.",
                task.name,
            )
            row.may_be_sent = True
            with celery_messages.raising_celerys_error():
                task.publish(row_in=None)
            row.is_sent = True
            rows.delete_in_transaction(task.id)


def _commits_manually(connection: BaseDatabaseWrapper) -> bool:
    # A project may only read from another database that has AUTOCOMMIT off, and never commit it.
    may_stay_open = not connection.settings_dict["AUTOCOMMIT"]
    if may_stay_open and connection.alias != DEFAULT_DB_ALIAS:
        return False
    return has_transaction(connection)


def _is_plain(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the transaction is on PostgreSQL, and ends with the connection's own commit.

    MySQL and SQLite can roll a transaction back at an error, and go on with another.
    """
    is_alone = transaction_events.group_of(connection) is None
    is_branch = patches.commit_is_intercepted(connection.alias)
    return connection.vendor == "postgresql" and is_alone and not is_branch


def _pending_for(connection: BaseDatabaseWrapper) -> UncommittedTasks | None:
    members = [connection]
    if (group := transaction_events.group_of(connection)) is not None:
        # One list for the whole block keeps its tasks in order.
        members = [
            each for each in used_connections() if transaction_events.group_of(each) is group
        ]
    return next(_pending_of(members), None)


def _pending_of(members: Iterable[BaseDatabaseWrapper]) -> Iterator[UncommittedTasks]:
    for connection in members:
        state = patches.existing_state(connection)
        if state is not None and state.events is not None:
            callbacks = transaction_events.of(connection).end_callbacks
            yield from (each for each in callbacks if isinstance(each, UncommittedTasks))


def _withhold(task: OutgoingTask, connection: BaseDatabaseWrapper) -> None:
    logger.warning("The Celery task %s is not sent: its transaction has failed.", task.name)
    if connection.closed_in_transaction:  # so no rollback follows
        uncommitted.cancel([task])
    else:
        # Its ending waits for the rollback, after which a receiver can use the database.
        transaction_events.subscribe_to_end(
            connection, UnsavedTask(task, connection, is_undone=True)
        )


def _send_from_hook(task: OutgoingTask, connection: BaseDatabaseWrapper) -> bool:
    logger.warning(
        "The Celery task %s can be lost, because database %r has no table %s. %s",
        task.name,
        connection.alias,
        TABLE,
        migrate_advice(connection.alias),
    )
    if not transaction_events.accepts_hooks(connection):
        return False
    hooked = UnsavedTask(task, connection, is_undone=False)
    transaction.on_commit(hooked.send, using=connection.alias, robust=True)
    transaction_events.subscribe_to_end(connection, hooked)
    return True
