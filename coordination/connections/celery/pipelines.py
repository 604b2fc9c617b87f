"""Sends the Redis commands of several of kombu's publishes in one round trip."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, Final, Self

import redis

from coordination.connections.redis.commands import encode_commands

_SLICE_BYTES: Final = 1 << 20
"""The socket's timeout applies to each write, so a large message needs several."""
_PING: Final = encode_commands([("PING",)])
_COMMAND_NAME: Final = ("LPUSH",) if redis.VERSION < (5, 3) else ()  # later it is deprecated


class PublishPipeline:
    """Stands in for the Redis client of a kombu channel, so that kombu still routes each message.

    Unlike redis-py's pipeline, it never sends a command again.
    """

    def __init__(self, channel: Any) -> None:
        self._channel = channel
        self._client = channel._create_client()
        self._queued = self._client.pipeline(transaction=False)  # which adds `global_keyprefix`
        self._bindings: dict[str, Any] = {}

    def record(self, publish: Callable[[], object]) -> list[Any]:
        """Return the commands that `publish` would have sent through the channel."""
        self._channel.conn_or_acquire = self.pipeline
        try:
            publish()
            return [command for command, _ in self._queued.command_stack]
        finally:
            del self._channel.conn_or_acquire
            self._queued.command_stack.clear()

    def forget_bindings(self) -> None:
        """Read the exchanges' bindings again, because they may have changed."""
        self._bindings.clear()

    def send(
        self, commands: Sequence[Any], *, pings: bool, before_write: Callable[[], object]
    ) -> list[Exception | None]:
        """Send the commands, and return the error reply to each, if any."""
        self.forget_bindings()
        data = memoryview(encode_commands(commands))
        slices = [data[at : at + _SLICE_BYTES] for at in range(0, len(data), _SLICE_BYTES)]
        with self._connection() as connection:
            if pings:
                connection.send_packed_command([_PING], check_health=False)
                connection.read_response()
            else:
                connection.check_health()
            if not commands:
                return []
            before_write()
            connection.send_packed_command(slices, check_health=False)
            return [_read_error(connection) for _ in commands]

    @contextmanager
    def _connection(self) -> Iterator[Any]:
        pool = self._client.connection_pool
        connection = pool.get_connection(*_COMMAND_NAME)
        try:
            yield connection
        except BaseException:
            connection.disconnect()
            raise
        finally:
            pool.release(connection)

    # What kombu calls during `record`

    def pipeline(self, *_: object) -> AbstractContextManager[Self]:
        """Return this object, so that all commands stay in order."""
        return nullcontext(self)

    def execute(self) -> None:
        """Leave the commands to `send`."""

    def smembers(self, key: str) -> Any:
        """Return an exchange's bindings, which are read once for each `send`."""
        if key not in self._bindings:
            self._bindings[key] = self._client.smembers(key)
        return self._bindings[key]

    def __getattr__(self, command: str) -> Any:
        return getattr(self._queued, command)


def _read_error(connection: Any) -> Exception | None:
    try:
        connection.read_response()
    except redis.ResponseError as error:
        return error
    return None
