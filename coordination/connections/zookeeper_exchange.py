"""Requests to a ZooKeeper under way, whose answers kazoo's thread reads."""

import contextlib
import threading
from collections.abc import Callable, Sequence
from typing import Any

from coordination.connections.zookeeper_errors import NOT_ANSWERED


class Pending:
    """One reply to come, as kazoo's connection tells of it: in its thread, at once.

    kazoo's own kind tells in a third thread.
    """

    def __init__(self, told: Callable[[], None]) -> None:
        self._told = told
        self._value: Any = None
        self._error: Exception | None = None
        self._ready = False

    def ready(self) -> bool:
        """Whether it has come, or never will."""
        return self._ready

    def set(self, value: Any = None) -> None:
        """It has come."""
        self._value, self._ready = value, True
        self._told()

    def set_exception(self, error: Exception) -> None:
        """It was refused, or will not come."""
        self._error, self._ready = error, True
        self._told()

    def get(self) -> Any:
        """What has come. Raises the error instead."""
        if self._error is not None:
            raise self._error
        return self._value


class Awaited(Pending):
    """One reply to come, for which a thread waits.

    By a bare lock: a signal's handler that raises while a condition is entered, as kazoo's own kind
    does, leaves that locked, and the thread that tells of replies would hang there for ever.
    """

    def __init__(self) -> None:
        self._come = threading.Lock()
        self._come.acquire()
        super().__init__(self._tell)

    def wait(self, seconds: float) -> bool:
        """Return whether the reply, or the end of the connection, came within `seconds`."""
        return self._ready or self._come.acquire(timeout=max(0.0, seconds))

    def answered(self) -> bool:
        """Return whether the reply came from the server, not from a lost connection."""
        return self._ready and not isinstance(self._error, NOT_ANSWERED)

    def _tell(self) -> None:
        with contextlib.suppress(RuntimeError):  # kazoo may tell twice that it is closed
            self._come.release()


class Sent:
    """Requests that were sent, and replies to come. One thread uses it."""

    def __init__(self, pending: Sequence[Pending], *, replies: Callable[[], list[Any]]) -> None:
        """`replies` makes them of what has come, or raises as `ZooKeeperStore.ask`."""
        self._pending = pending
        self.replies = replies

    def advance(self) -> bool:
        """True once all has come."""
        return all(each.ready() for each in self._pending)
