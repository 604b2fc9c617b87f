"""Tracks asynchronous ZooKeeper requests until kazoo's connection thread delivers their replies."""

import contextlib
import threading
from collections.abc import Callable, Sequence
from typing import Any

from coordination.connections.zookeeper.errors import CONNECTION_ERRORS


class ReplySlot:
    """Receives one reply, and runs a callback directly in kazoo's connection thread.

    It replaces kazoo's AsyncResult, which hands callbacks to yet another thread.
    """

    def __init__(self, on_reply: Callable[[], None]) -> None:
        self._on_reply = on_reply
        self._value: Any = None
        self._error: Exception | None = None
        self._ready = False

    def ready(self) -> bool:
        """Return whether the reply or an error has arrived."""
        return self._ready

    def set(self, value: Any = None) -> None:
        """Store the reply. kazoo calls this."""
        self._value, self._ready = value, True
        self._on_reply()

    def set_exception(self, error: Exception) -> None:
        """Store an error reply or a connection error. kazoo calls this."""
        self._error, self._ready = error, True
        self._on_reply()

    def get(self) -> Any:
        """Return the reply, or raise its error."""
        if self._error is not None:
            raise self._error
        return self._value


class BlockingReplySlot(ReplySlot):
    """Receives one ZooKeeper reply, and lets a thread block until the reply arrives.

    The thread waits on a plain lock. kazoo's AsyncResult is not used, because its
    `threading.Condition` stays locked if a signal handler raises while it is held. kazoo's
    connection thread would then hang forever.
    """

    def __init__(self) -> None:
        self._arrived = threading.Lock()
        self._arrived.acquire()
        super().__init__(self._release)

    def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for the reply or a connection error. Return whether one arrived."""
        return self._ready or self._arrived.acquire(timeout=max(0.0, seconds))

    def has_server_reply(self) -> bool:
        """Return whether the server has replied. A connection error does not count as a reply."""
        return self._ready and not isinstance(self._error, CONNECTION_ERRORS)

    def _release(self) -> None:
        with contextlib.suppress(RuntimeError):  # kazoo may report a closed connection twice
            self._arrived.release()


class PendingRequests:
    """Requests that were sent and whose replies are still to come. Not thread-safe."""

    def __init__(self, pending: Sequence[ReplySlot], *, replies: Callable[[], list[Any]]) -> None:
        """Track the sent requests, whose replies will arrive in the `pending` slots.

        `replies` is the function that decodes the replies once all have arrived. It raises the same
        errors as `ZooKeeperStore.execute`.
        """
        self._pending = pending
        self.replies = replies

    def advance(self) -> bool:
        """Return True once all replies have arrived."""
        return all(each.ready() for each in self._pending)
