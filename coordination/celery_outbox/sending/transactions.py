"""Saves messages in the caller's transaction, and publishes those that it has committed."""

import logging
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import partial

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.celery_outbox import portable_sql
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.row_sql import TABLE
from coordination.celery_outbox.sending import autocommit, publishing
from coordination.celery_outbox.sending.new_rows import NewMessages
from coordination.connections import celery_messages
from coordination.connections.django_db import atomic_blocks, patches, transaction_events
from coordination.connections.django_db.database import has_transaction
from coordination.connections.django_db.introspection import has_table
from coordination.failpoints import hit
from coordination.routers import migrate_advice

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _UncommittedTask:
    """An uncommitted row, and the database that has it."""

    task: OutgoingTask
    using: str
    is_sent: bool = False
    """Whether the caller has waited for its result, and so sent it early."""

    def move_to(self, using: str) -> None:
        """Move the row, unless a savepoint has undone it, to another database of the block."""
        if using != self.using and NewMessages(self.using).delete_in_transaction(self.task.id):
            self.using = using
            NewMessages(using).save_in_transaction(self.task, is_left_to_sweeper=False)


class _UncommittedTasks(transaction_events.EndCallback):
    """Publishes one transaction's messages at its end.

    The database says which rows have committed. `on_commit()` would be wrong after a manual
    rollback to a savepoint, and would be skipped after an error of the project's own hooks.
    """

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self.rows: list[_UncommittedTask] = []
        super().__init__(partial(_publish, self.rows), connection)

    def ends_with(self, sid: str) -> bool:
        return False


def open_database() -> str | None:
    """Return the database whose commit publishes a task that this thread sends now, or None."""
    aliases = atomic_blocks.open_aliases() or [
        each.alias for each in _used_connections() if _commits_manually(each)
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
    if _is_doomed(connection):
        logger.warning("The Celery task %s is not sent: its transaction has failed.", task.name)
        return True
    if not portable_sql.is_supported(using) or not has_table(using, TABLE):
        return _send_from_hook(task, connection)
    is_left = transaction_events.of(connection).rejects_hooks
    if NewMessages(using).save_in_transaction(task, is_left_to_sweeper=is_left) is None:
        return False
    row = _UncommittedTask(task, using)
    members = [connection]
    if (group := transaction_events.group_of(connection)) is not None:
        group.add_outbox_write(row)
        # One list for the whole block keeps its tasks in order.
        members = [
            each for each in _used_connections() if transaction_events.group_of(each) is group
        ]
    pending = next(_pending_of(members), None)
    if pending is None:
        transaction_events.subscribe_to_end(connection, pending := _UncommittedTasks(connection))
    pending.rows.append(row)
    return True


def send_awaited(task_ids: Collection[str]) -> None:
    """Send the uncommitted messages that lead to these results, or the wait would never end."""
    for row in [row for pending in _pending_of(_used_connections()) for row in pending.rows]:
        task, rows = row.task, NewMessages(row.using)
        if row.is_sent or not any(map(task.message.mentions, task_ids)):
            continue
        if rows.exists_in_transaction(task.id):
            logger.warning(
                "The Celery task %s is sent before its transaction commits, because the caller "
                "waits for its result. Call get() after the transaction.",
                task.name,
            )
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


def _used_connections() -> list[BaseDatabaseWrapper]:
    opened = connections.all(initialized_only=True)
    return [each for each in opened if patches.trapped_alias(each) is None]


def _pending_of(members: Iterable[BaseDatabaseWrapper]) -> Iterator[_UncommittedTasks]:
    for connection in members:
        state = patches.existing_state(connection)
        if state is not None and state.events is not None:
            callbacks = transaction_events.of(connection).end_callbacks
            yield from (each for each in callbacks if isinstance(each, _UncommittedTasks))


def _is_doomed(connection: BaseDatabaseWrapper) -> bool:
    is_closed = connection.in_atomic_block and connection.closed_in_transaction
    return connection.needs_rollback or is_closed or transaction_events.has_failed(connection)


def _send_from_hook(task: OutgoingTask, connection: BaseDatabaseWrapper) -> bool:
    logger.warning(
        "The Celery task %s can be lost, because database %r has no table %s. %s",
        *(task.name, connection.alias, TABLE, migrate_advice(connection.alias)),
    )
    if not transaction_events.accepts_hooks(connection):
        return False
    # Not a partial, because Django logs the failure of a hook by its name.
    transaction.on_commit(lambda: autocommit.send(task), using=connection.alias, robust=True)
    return True


def _publish(rows: list[_UncommittedTask]) -> None:
    hit("celery.committed")
    try:
        for using in dict.fromkeys(row.using for row in rows):
            of_database = [row for row in rows if row.using == using]
            if early := [row.task.id for row in of_database if row.is_sent]:
                NewMessages(using).delete(early)  # a savepoint may have restored them
            tasks = [row.task for row in of_database if not row.is_sent]
            publishing.publish_as_caller(using, tasks, is_committed=False)
    except Exception:  # the caller must not take its commit for failed
        logger.exception("Committed Celery tasks are left to the sweeper.")
