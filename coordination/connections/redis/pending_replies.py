"""Tracks Redis commands already sent on a dedicated connection, to read their replies later."""

import weakref
from collections.abc import Callable
from typing import Any

from coordination.connections.redis.connection import RedisConnection, RedisConnectionLost
from coordination.connections.redis.errors import RedisReplyError, translate_reply
from coordination.connections.redis.pool import RedisPool
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.runtime.finalizers import quiet_at_exit


class PendingCommands:
    """Commands that were sent and whose replies are still to be read. Not thread-safe."""

    def __init__(
        self,
        pool: RedisPool,
        connection: RedisConnection,
        *,
        count: int,
        alias: str,
        make_error: Callable[[RedisConnectionLost], CoordinationError],
    ) -> None:
        """Track commands that were sent on `connection` and will produce `count` replies.

        If the connection is lost, `make_error` converts that failure into the error for the caller.
        """
        self.at = clock.monotonic()
        # The pool holds abandoned calls, so a strong reference would be a cycle.
        self._pool = weakref.ref(pool)
        self._connection = connection
        self._count = count
        self._alias = alias
        self._make_error = make_error
        self._replies: list[Any] = []
        self._lost: RedisConnectionLost | None = None
        self._is_done = False

    @property
    def is_unsent(self) -> bool:
        """Whether part of the commands is still waiting to be written."""
        return self._connection.is_unsent

    def fileno(self) -> int:
        """Return the socket's file descriptor."""
        return self._connection.fileno()

    def advance(self) -> bool:
        """Read what has arrived, without blocking. Return True once the commands are done."""
        if self._is_done:
            return True
        try:
            is_complete = self._connection.advance(self._replies, self._count)
        except RedisConnectionLost as lost:
            self._lost = lost
            self.drop()
            return True
        if is_complete:
            self._is_done = True
            if (pool := self._pool()) is not None:
                pool.release(self._connection)
            else:
                self._connection.close()
        return is_complete

    def replies(self) -> list[Any]:
        """Return the replies. An error reply is returned as an exception object, not raised.

        Raises OutcomeUnknown if the connection was lost.
        """
        if self._lost is not None:
            raise self._make_error(self._lost)
        return [
            translate_reply(each, self._alias)
            if isinstance(each, RedisReplyError) and each.error_code != "NOSCRIPT"
            else each
            for each in self._replies
        ]

    def abandon(self) -> None:
        """Stop waiting. The connection returns to the pool once the replies have arrived."""
        if self._is_done:
            return
        # The callback is no longer needed, and it refers to the pool through the server.
        self._make_error = _plain_error
        if (pool := self._pool()) is not None:
            pool.keep_until_done(self)
        else:
            self.drop()

    def drop(self) -> None:
        """Close the connection."""
        self._is_done = True
        self._connection.close()

    @quiet_at_exit
    def __del__(self) -> None:
        """Close the connection if the caller was interrupted before reading the replies."""
        if not self._is_done:
            self.drop()


class PendingScript:
    """A Lua script call that was sent to Redis and whose reply has not been read yet.

    Call `reply()` at most once, because it releases or closes the connection.
    """

    def __init__(self, pool: RedisPool, connection: RedisConnection) -> None:
        self._pool = pool
        self._connection = connection

    def reply(self, timeout_s: float) -> Any:
        """Return the reply, which may be an error, or None if it takes more than `timeout_s`."""
        try:
            reply = self._connection.next(clock.monotonic() + timeout_s)
        except RedisConnectionLost:
            reply = None
        except BaseException:
            self._connection.close()
            raise
        if reply is None:
            # The reply may still arrive, and would be mistaken for that of another command.
            self._connection.close()
            return None
        self._pool.release(self._connection)
        return reply

    def drop(self) -> None:
        """Discard the reply by closing the connection."""
        self._connection.close()


def _plain_error(lost: RedisConnectionLost) -> CoordinationError:
    return CoordinationError(str(lost))
