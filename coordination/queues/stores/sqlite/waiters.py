"""Wakes the consumers that wait for a SQLite queue, without registering them in the database.

A registration would be a write, and any write can fail a transaction of the project that has read
before it writes. Instead, a publisher sends the queue's name to every process that has a waiter.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from coordination import runtime
from coordination.connections.sqlite.wakeup_pipe import WakeupPipe, pipe_names, send_wakeup
from coordination.exceptions import NotSupportedByStore
from coordination.runtime.wakeup import Wakeup


class SqliteQueueWaiters:
    """The waiting consumers of one store in this process."""

    def __init__(self, pipe_prefix: Callable[[], Path]) -> None:
        self._pipe_prefix = pipe_prefix
        self._queues: dict[Wakeup, str] = {}
        self._pipe = WakeupPipe(
            pipe_prefix, on_notify=self._wake_own, waiter_count=self._queues.__len__
        )
        runtime.register(after_fork=self._drop_parents_waiters)

    @property
    def must_poll(self) -> bool:
        """Whether other processes cannot notify this one."""
        return not self._pipe.is_available

    @contextmanager
    def waiting_for(self, queue: str) -> Iterator[Wakeup]:
        """Yield a `Wakeup` that is notified of the queue's new messages during the block."""
        runtime.check_fork()
        wakeup = Wakeup()
        try:
            self._queues[wakeup] = queue
            self._pipe.start()
            wakeup.notify()  # a message may have arrived since the caller's last poll
            yield wakeup
        finally:
            self._queues.pop(wakeup, None)

    def wake(self, queues: Collection[str]) -> None:
        """Wake the waiters of these queues in all processes."""
        for queue in queues:
            self._wake_own(queue)
            self._wake_others(queue)

    def _wake_others(self, queue: str) -> None:
        try:
            prefix = self._pipe_prefix()
        except NotSupportedByStore:
            return  # the database is in memory, so no other process shares it
        for name in pipe_names(prefix):
            if name != self._pipe.name:
                send_wakeup(prefix, name, queue)

    def _wake_own(self, queue: str) -> None:
        for wakeup, awaited in self._queues.copy().items():
            if awaited == queue:
                wakeup.notify()

    def _drop_parents_waiters(self) -> None:
        self._queues.clear()
