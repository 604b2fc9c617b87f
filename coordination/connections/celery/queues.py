"""Declares and counts queues on a kombu connection, and tells what the broker's refusals mean.

RabbitMQ answers 404 for a missing queue, but also for a queue whose node is down. That one keeps
its messages, so it must pass neither for missing nor for empty.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from amqp import exceptions as amqp

_FORBIDDEN: Final = (
    amqp.AccessRefused,
    amqp.PreconditionFailed,  # the queue exists with other arguments
    amqp.AMQPNotImplementedError,  # the virtual host's default type has made it a stream
)


def count(connection: Any, name: str) -> int | None:
    """Return a queue's length, or None if it is missing. Raises if the queue cannot be read."""
    # On Redis, declaring writes nothing, and kombu's passive form ignores `global_keyprefix`.
    passive = connection.transport.driver_type != "redis"
    declare_passively = partial(connection.default_channel.queue_declare, name, passive=passive)
    declared = _unless(connection, declare_passively, partial(_is_missing, connection))
    return None if declared is None else int(declared.message_count)


def count_readable(connection: Any, *, names: Iterable[str]) -> dict[str, int]:
    """Return the length of each queue, but leave out those that are down, locked or forbidden."""

    def length(name: str) -> int:
        return count(connection, name) or 0

    def is_about_queue(error: Exception) -> bool:
        return isinstance(error, amqp.ChannelError)

    counts = {name: _unless(connection, partial(length, name), is_about_queue) for name in names}
    return {name: found for name, found in counts.items() if found is not None}


def has_exchange(connection: Any, name: str) -> bool:
    """Return whether RabbitMQ has a direct exchange."""

    def find() -> bool:
        connection.default_channel.exchange_declare(name, "direct", passive=True)
        return True

    return bool(_unless(connection, find, lambda error: isinstance(error, amqp.NotFound)))


def declare(connection: Any, name: str) -> int | None:
    """Declare a queue of Concord's. Return its length, or None if this broker cannot have it."""
    if connection.transport.driver_type not in ("amqp", "redis"):
        return None
    channel = connection.default_channel
    call = partial(channel.queue_declare, queue=name, durable=True, auto_delete=False)
    declared = unless_forbidden(connection, call)
    return None if declared is None else int(declared.message_count)


def unless_forbidden[T](connection: Any, call: Callable[[], T]) -> T | None:
    """Return `call()`, or None if RabbitMQ would refuse it at each try."""
    return _unless(connection, call, lambda error: isinstance(error, _FORBIDDEN))


def _is_missing(connection: Any, error: Exception) -> bool:
    is_404 = str(getattr(error, "reply_code", "")) == "404"
    return is_404 and (connection.transport.driver_type != "amqp" or "no queue" in str(error))


def _unless[T](
    connection: Any, call: Callable[[], T], is_expected: Callable[[Exception], bool]
) -> T | None:
    """Return `call()`, or None after an expected error of the broker."""
    try:
        return call()
    except amqp.AMQPError as error:
        if not is_expected(error):
            raise
        if connection.transport.driver_type == "amqp" and isinstance(error, amqp.ChannelError):
            # py-amqp has opened the channel again. Before 5.4.2, it would wait for confirms there
            # without having asked for them.
            connection.default_channel.confirm_select()
        return None
