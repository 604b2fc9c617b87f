"""Counts the messages that wait in Celery's queues, on any broker."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Any, Final

from celery import current_app

from coordination.celery_support import routing

logger = logging.getLogger(__name__)

TIMEOUT_S: Final = 0.5
_TIMEOUT_OPTIONS: Final = {
    "redis": {"socket_timeout": TIMEOUT_S, "socket_connect_timeout": TIMEOUT_S},
    "amqp": {"read_timeout": TIMEOUT_S, "write_timeout": TIMEOUT_S},
}
"""The transport options that set socket timeouts, by type of broker."""


def backlog(names: Iterable[str]) -> dict[str, int] | None:
    """Return the number of undelivered messages per queue, or None if the broker cannot be
    queried.
    """
    if not routing.can_reach_workers():
        return None
    try:
        with current_app.connection_for_read(connect_timeout=TIMEOUT_S) as connection:
            kind = connection.get_transport_cls().driver_type
            connection.transport_options = {
                **(connection.transport_options or {}),
                **_TIMEOUT_OPTIONS.get(kind, {}),
            }
            # By default, kombu waits two seconds before it retries.
            connection.ensure_connection(max_retries=1, interval_start=0)
            return _count_messages(connection, names)
    except Exception as error:  # noqa: BLE001 - each broker's client has its own errors
        logger.info("Could not read queue lengths from the Celery broker: %r", error)
        return None


def _count_messages(connection: Any, names: Iterable[str]) -> dict[str, int]:
    counts = {}
    channel = connection.channel()
    for name in names:
        try:
            counts[name] = channel.queue_declare(queue=name, passive=True).message_count
        except connection.channel_errors as error:
            if str(error.reply_code) != "404":
                raise  # a locked or forbidden queue must not be reported as empty
            # The queue does not exist. RabbitMQ closes the channel in that case.
            counts[name] = 0
            if not getattr(channel, "is_open", True):
                channel = connection.channel()
    return counts
