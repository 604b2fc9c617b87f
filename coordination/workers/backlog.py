"""How many messages wait in Celery's queues, whatever broker carries them."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Any, Final

from celery import current_app

logger = logging.getLogger(__name__)

WAIT_S: Final = 0.5
_WAITS: Final = {
    "redis": {"socket_timeout": WAIT_S, "socket_connect_timeout": WAIT_S},
    "amqp": {"read_timeout": WAIT_S, "write_timeout": WAIT_S},
}
"""How a connection is told not to wait for ever, by the kind of broker."""


def backlog(names: Iterable[str]) -> dict[str, int] | None:
    """Messages that no worker has taken yet, by queue; None: the broker does not tell."""
    try:
        with current_app.connection_for_read(connect_timeout=WAIT_S) as connection:
            kind = connection.get_transport_cls().driver_type
            connection.transport_options = {
                **(connection.transport_options or {}),
                **_WAITS.get(kind, {}),
            }
            # Left to itself it tries again after two seconds.
            connection.ensure_connection(max_retries=1, interval_start=0)
            return _asked(connection, names)
    except Exception as error:  # noqa: BLE001 - any broker's client may stand here, with its errors
        logger.info("the broker does not tell what waits: %r", error)
        return None


def _asked(connection: Any, names: Iterable[str]) -> dict[str, int]:
    found = {}
    channel = connection.channel()
    for name in names:
        try:
            found[name] = channel.queue_declare(queue=name, passive=True).message_count
        except connection.channel_errors as error:
            if str(error.reply_code) != "404":
                raise  # a queue that is locked or forbidden is not an empty one
            # There is no such queue, and RabbitMQ closes the channel of whoever asks for one.
            found[name] = 0
            if not getattr(channel, "is_open", True):
                channel = connection.channel()
    return found
