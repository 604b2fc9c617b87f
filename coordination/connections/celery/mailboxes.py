"""A queue of Concord's own on a Celery broker, in which JSON values wait for another process."""

import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from amqp.exceptions import MessageNacked
from kombu import Producer

from coordination.connections.celery.queues import declare, unless_forbidden
from coordination.runtime import clock

DRAIN_S: Final = 1.0


def put(connection: Any, *, name: str, value: object) -> None:
    """Add a value through a kombu connection, if this broker can have the queue."""
    if declare(connection, name) is not None:
        unless_forbidden(connection, partial(_publish, connection, name, value))


def drain(connection: Any, *, name: str, handle: Callable[[Any], None]) -> bool:
    """Remove each value once `handle` has returned, for `DRAIN_S`. Return whether none is left."""
    if declare(connection, name) is None:
        return True
    channel = connection.default_channel
    until = clock.monotonic() + DRAIN_S
    while (message := unless_forbidden(connection, partial(channel.basic_get, name))) is not None:
        value = None
        with suppress(ValueError):
            value = json.loads(message.body)
        try:
            handle(value)
        except BaseException:
            _requeue(connection, name, message, value)
            raise
        channel.basic_ack(message.delivery_tag)
        if clock.monotonic() > until:
            return False
    return True


def _publish(connection: Any, name: str, value: object) -> None:
    producer = Producer(connection.default_channel)
    producer.publish(json.dumps(value), routing_key=name, delivery_mode=2)


def _requeue(connection: Any, name: str, message: Any, value: object) -> None:
    """Return a value to its queue. A quorum queue drops a message that is rejected too often."""
    channel = connection.default_channel
    if connection.transport.driver_type == "amqp":
        with suppress(MessageNacked):
            _publish(connection, name, value)
            channel.basic_ack(message.delivery_tag)
            return
    channel.basic_reject(message.delivery_tag, requeue=True)
