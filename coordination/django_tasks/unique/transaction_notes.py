"""Remembers what a transaction has done to unique tasks, which other connections cannot see yet."""

from collections.abc import Callable, Iterator, Set
from dataclasses import dataclass
from functools import partial
from weakref import WeakKeyDictionary

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections.django_db import transaction_events
from coordination.connections.django_db.transaction_events import EndCallback
from coordination.django_tasks.message_body import TaskCall


@dataclass(frozen=True, slots=True)
class WaitingTask:
    """A task that has not started, with its decrypted call."""

    id: str
    call: TaskCall


class TransactionNotes:
    """The notes of one connection. Each lasts until its `atomic()` commits or rolls back."""

    def __init__(self) -> None:
        self.cancelled: set[str] = set()
        self._tasks: dict[str, dict[str, tuple[WaitingTask, EndCallback]]] = {}
        """The tasks that cannot start before the transaction ends, by digest and id."""

    def add(
        self,
        connection: BaseDatabaseWrapper,
        digest: str,
        task: WaitingTask,
        on_end: Callable[[], object] | None = None,
    ) -> None:
        """Note a task that the transaction has enqueued or joined."""

        def end() -> None:
            tasks = self._tasks.get(digest, {})
            if task.id in tasks and tasks[task.id][1] is callback:
                del tasks[task.id]
            if not tasks:
                self._tasks.pop(digest, None)
            if on_end is not None:
                on_end()

        callback = transaction_events.on_transaction_end(connection, end)
        self._tasks.setdefault(digest, {})[task.id] = (task, callback)

    def tasks(self, connection: BaseDatabaseWrapper, digest: str) -> Iterator[WaitingTask]:
        """Yield the open transaction's tasks with this key."""
        # An `on_commit` hook can begin a transaction before the last one's notes have ended.
        current = transaction_events.of(connection).end_callbacks
        for task, callback in self._tasks.get(digest, {}).values():
            if callback in current and task.id not in self.cancelled:
                yield task


_NOTES: WeakKeyDictionary[BaseDatabaseWrapper, TransactionNotes] = WeakKeyDictionary()


def notes_of(connection: BaseDatabaseWrapper) -> TransactionNotes:
    """Return a connection's notes."""
    return _NOTES.setdefault(connection, TransactionNotes())


def note_cancelled(task_ids: Set[str]) -> None:
    """Keep this thread's open transactions from joining or replacing tasks that it cancels."""
    for connection in connections.all(initialized_only=True):
        if task_ids and transaction_events.accepts_hooks(connection):
            cancelled = notes_of(connection).cancelled
            cancelled.update(task_ids)
            forget = partial(cancelled.difference_update, task_ids)
            transaction_events.on_transaction_end(connection, forget)
