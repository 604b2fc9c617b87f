"""The base class of the pools that hold this process's idle connections to one server.

If parent and child shared a connection after a fork, each could read the other's replies. A forked
child therefore drops the inherited connections before its first call.
"""

import weakref
from collections import deque
from contextlib import suppress
from typing import Any, ClassVar, Protocol

from coordination import runtime
from coordination.runtime import clock

ABANDONED_TIMEOUT_S = 10.0
"""How long the pool waits for the reply to a call whose caller has stopped waiting.

After this time, the call's connection is closed instead of being reused.
"""
SILENCE_S = 0.25
"""If a call waits this long and gets no reply, all idle connections to its server are closed."""


class PooledConnection(Protocol):
    """A connection that a pool can hold."""

    def usable(self) -> bool:
        """Return whether the connection is open and has no unread data."""

    def close(self) -> None:
        """Close the connection. Does nothing if it is already closed."""


class AbandonedCall(Protocol):
    """A call that was sent, but whose caller no longer waits for the reply."""

    at: float
    """When the call was sent, in monotonic seconds."""

    def advance(self) -> bool:
        """Read the part of the reply that has arrived, without blocking.

        Return True once the call has finished and no longer holds its connection.
        """

    def drop(self) -> None:
        """Close the call's connection."""


class IdlePool[ConnectionT: PooledConnection, CallT: AbandonedCall]:
    """A pool that reuses the most recent connection first, so that the rest can expire."""

    abandoned_max: ClassVar[int]
    """The most calls that keep a connection after their caller has stopped waiting for the reply.
    Beyond this number, the connections of the oldest are closed.
    """

    def __init__(self) -> None:
        self._idle: deque[ConnectionT] = deque()
        self._abandoned: deque[CallT] = deque()
        # Close the connections when the pool is garbage-collected.
        weakref.finalize(self, close_all, self._idle).atexit = False
        runtime.register(after_fork=self.reset_after_fork, after_patch=self._reset_after_patch)

    def _reset_after_patch(self) -> None:
        self.drop()  # their sockets would block every greenlet
        self.reset_after_fork()

    def take_idle(self) -> ConnectionT | None:
        """Return a usable idle connection, or None."""
        runtime.check_fork()
        if self._abandoned:
            collect_abandoned(self._abandoned, self.abandoned_max)
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None
            if connection.usable():
                return connection
            connection.close()

    def keep_until_done(self, call: CallT) -> None:
        """Keep a call whose caller stopped waiting, to reuse its connection after the reply."""
        self._abandoned.append(call)

    def drop_if_silent(self, *, since: float) -> None:
        """Close the pool's connections if a call has waited `SILENCE_S` or more without a reply.

        `since` is when the call began to wait, in monotonic seconds. If the server has lost power,
        its connections still look open, and each would make another call wait until its deadline. A
        new connection may reach a replacement server at the same address.
        """
        if clock.monotonic() - since >= SILENCE_S:
            self.drop()

    def drop(self) -> None:
        """Close the idle connections and those of abandoned calls."""
        close_all(self._idle)
        drop_abandoned(self._abandoned)

    def reset_after_fork(self) -> None:
        """Drop the parent's connections in a forked child, without telling the server."""
        raise NotImplementedError


def collect_abandoned(calls: deque[Any], calls_max: int) -> None:
    """Reclaim the connections of calls whose callers stopped waiting, once the replies arrive.

    Close a call's connection instead if its reply is long overdue, or if there are more than
    `calls_max` such calls.
    """
    for _ in range(len(calls)):
        try:
            call = calls.popleft()
        except IndexError:
            return
        if call.advance():
            continue
        if len(calls) >= calls_max or call.at < clock.monotonic() - ABANDONED_TIMEOUT_S:
            call.drop()
        else:
            calls.append(call)


def drop_abandoned(calls: deque[Any]) -> None:
    """Close the connections of calls whose callers have stopped waiting for the replies."""
    while calls:
        with suppress(IndexError):
            calls.popleft().drop()


def close_all(idle: deque[Any]) -> None:
    """Remove and close each connection."""
    while True:
        try:
            idle.pop().close()
        except IndexError:
            return
