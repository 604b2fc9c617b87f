"""The tasks of one transaction. Its end publishes each of them, or cancels it."""

import logging
import os
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.celery_outbox.core.result_polls import ResultPolls
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.sending import autocommit, cancellations, publishing
from coordination.celery_outbox.sending.cancellations import CancelledMessage
from coordination.celery_outbox.sending.new_rows import NewMessages
from coordination.celery_outbox.sending.row_buffer import RowBuffer
from coordination.celery_outbox.signals import task_cancelled
from coordination.connections.celery import calls as celery_calls
from coordination.connections.celery.task_locks import Unlock
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db import atomic_blocks
from coordination.connections.django_db.transaction_events import CommitStatus, EndCallback
from coordination.failpoints import hit

logger = logging.getLogger(__name__)

READ_BATCH: Final = 100


@dataclass(slots=True, kw_only=True)
class CalledTask(OutgoingTask):
    """A message in the process that has called `delay()`."""

    unlock: Unlock | None = None
    """Releases the lock that the task's class has acquired for this call."""
    is_from_receiver: bool = False
    """Whether a receiver of `task_cancelled` has made the call."""

    def publish(self, *, row_in: str | None) -> None:
        with publishing.as_caller():
            super().publish(row_in=row_in)


@dataclass(slots=True, eq=False)
class UncommittedTask:
    """An uncommitted row, and the database that has it."""

    task: OutgoingTask
    using: str
    is_sent: bool = False
    """Whether the caller has waited for its result, and so sent it early."""
    may_be_sent: bool = False
    """Whether the caller has tried that. The broker's reply may have been lost."""

    def move_to(self, using: str) -> None:
        """Move the row, unless a savepoint has undone it, to another database of the block."""
        if using != self.using and NewMessages(self.using).delete_in_transaction(self.task.id):
            self.using = using
            NewMessages(using).save_in_transaction(self.task, is_left_to_sweeper=False)


class UncommittedTasks(EndCallback):
    """Publishes one transaction's messages at its end, and cancels those that it has undone.

    The database says which rows exist, unless `buffer` has seen every statement. `on_commit()`
    would be wrong after a manual rollback to a savepoint, and would be skipped after an error of
    the project's own hooks.
    """

    def __init__(self, connection: BaseDatabaseWrapper, buffer: RowBuffer | None) -> None:
        super().__init__(self._end, connection)
        self.rows: list[UncommittedTask] = []
        self.buffer = buffer
        self.polls = ResultPolls()
        self._pid = os.getpid()
        self._has_locks = False

    def add(self, row: UncommittedTask) -> None:
        """Add the row of the latest call."""
        self.rows.append(row)
        self._has_locks |= _unlock_of(row.task) is not None

    def flush(self) -> None:
        """Insert the rows that wait in the buffer."""
        if self.buffer is not None:
            self.buffer.flush()

    def ends_with(self, sid: str) -> bool:
        """Outlast every savepoint."""
        return False

    def before_commit(self) -> None:
        """Insert the last rows."""
        self.flush()
        self._stop_watching()

    def before_session_ends(self) -> None:
        """Leave the session, which another thread may get next."""
        self._stop_watching()

    def after_savepoint_rollback(self) -> None:
        """Cancel the undone tasks now, because the transaction may call them again."""
        if not self._needs_endings():
            return
        self.flush()
        undone: list[UncommittedTask] = []
        for end in range(len(self.rows), 0, -READ_BATCH):  # a savepoint undoes the latest rows
            start = max(0, end - READ_BATCH)
            batch = self.rows[start:end]
            if any(atomic_blocks.is_doomed(connections[row.using]) for row in batch):
                break  # another rollback follows
            missing = _missing(batch, NewMessages.existing_in_transaction)
            self.rows[start:end] = [row for row in batch if row not in missing]
            undone[:0] = missing
            if any(not row.is_sent and row not in missing for row in batch):
                break
        self._cancel(undone, is_over=False)

    def _needs_endings(self) -> bool:
        return self._has_locks or task_cancelled.has_listeners()

    def _stop_watching(self) -> None:
        if self.buffer is not None:
            self.buffer.close()

    def _end(self) -> None:
        self._stop_watching()
        if self._pid != os.getpid():  # the transaction goes on in the parent process
            return
        hit("celery.committed")
        buffer, status = self.buffer, self.commit_status
        is_intact = buffer is not None and not buffer.may_have_undone
        is_unwritten = buffer is not None and not buffer.may_have_committed
        if status is CommitStatus.CONFIRMED and is_intact:
            _publish(self.rows, is_committed=True)
        elif status is CommitStatus.UNSENT and is_unwritten:
            self._cancel(self.rows, is_over=True)
        else:
            _publish(self.rows, is_committed=False)
            if status is not CommitStatus.IN_DOUBT and self._needs_endings():
                self._cancel(self._read_undone(), is_over=True)

    def _read_undone(self) -> list[UncommittedTask]:
        try:
            return _missing(self.rows, NewMessages.existing)
        except DATABASE_ERRORS as error:
            if self.commit_status is CommitStatus.UNSENT and self.buffer is None:
                return self.rows
            logger.warning("Could not read which Celery tasks were rolled back: %s", error)
            return []

    def _cancel(self, rows: Sequence[UncommittedTask], *, is_over: bool) -> None:
        ended = {row.using for row in rows} if is_over else ()
        cancel([row.task for row in rows if not row.may_be_sent], ended=ended)


class UnsavedTask(EndCallback):
    """A task without a row. It is cancelled, unless an `on_commit` hook calls `send` first."""

    def __init__(
        self, task: OutgoingTask, connection: BaseDatabaseWrapper, *, is_undone: bool
    ) -> None:
        super().__init__(partial(self._cancel, ended=[connection.alias]), connection)
        self._task = task
        self._is_undone = is_undone
        self._is_settled = False

    def send(self) -> None:
        """Save the task elsewhere, and publish it."""
        self._is_settled = True
        autocommit.send(self._task)

    def ends_with(self, sid: str) -> bool:
        """Note whether Django drops the hook. The ending waits until the rollback is complete."""
        self._is_undone |= super().ends_with(sid)
        return False

    def after_savepoint_rollback(self) -> None:
        """Cancel an undone task now, because the transaction may call it again."""
        if self._is_undone:
            self._cancel(ended=())

    def _cancel(self, *, ended: Container[str]) -> None:
        if not self._is_settled:
            self._is_settled = True
            cancel([self._task], ended=ended)


def cancel(tasks: Sequence[OutgoingTask], *, ended: Container[str] = ()) -> None:
    """Give an ending to tasks that were rolled back. The transactions of `ended` are over."""
    messages = [
        CancelledMessage(
            name=task.name,
            read_calls=partial(celery_calls.read_calls, task.name, task.message),
            unlock=_unlock_of(task),
            is_from_receiver=isinstance(task, CalledTask) and task.is_from_receiver,
        )
        for task in tasks
    ]
    isolate = partial(atomic_blocks.protect_transactions, ended=ended)
    cancellations.announce(messages, "rollback", isolate=isolate)


def _unlock_of(task: OutgoingTask) -> Unlock | None:
    return task.unlock if isinstance(task, CalledTask) else None


def _missing(
    rows: Sequence[UncommittedTask], read: Callable[[NewMessages, Sequence[str]], set[str]]
) -> list[UncommittedTask]:
    """Return the unsent rows whose ids `read` does not find."""
    unsent = [row for row in rows if not row.is_sent]
    found: set[str] = set()
    for using in {row.using for row in unsent}:
        ids = [row.task.id for row in unsent if row.using == using]
        for start in range(0, len(ids), READ_BATCH):
            found |= read(NewMessages(using), ids[start : start + READ_BATCH])
    return [row for row in unsent if row.task.id not in found]


def _publish(rows: list[UncommittedTask], *, is_committed: bool) -> None:
    try:
        for using in dict.fromkeys(row.using for row in rows):
            of_database = [row for row in rows if row.using == using]
            if early := [row.task.id for row in of_database if row.is_sent]:
                NewMessages(using).delete(early)  # a savepoint may have restored them
            tasks = [row.task for row in of_database if not row.is_sent]
            publishing.publish_as_caller(using, tasks, is_committed=is_committed)
    except Exception:  # the caller must not take its commit for failed
        logger.exception("Committed Celery tasks are left to the sweeper.")
