"""Counts the messages that wait in Celery's queues, on any broker."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import partial
from typing import Any, Final

from celery import current_app

from coordination.celery_support import routing
from coordination.connections.celery_broker import broker_of

logger = logging.getLogger(__name__)

TIMEOUT_S: Final = 1.0


def backlog(names: Iterable[str]) -> dict[str, int] | None:
    """Return the number of undelivered messages per queue, or None if the broker cannot be
    queried.
    """
    if not routing.can_reach_workers():
        return None
    try:
        broker = broker_of(current_app, reading=True)
        return broker.read(partial(count_messages, names=list(names)), timeout_s=TIMEOUT_S)
    except Exception as error:  # noqa: BLE001 - also a broker URL that kombu cannot parse
        logger.info("Could not read queue lengths from the Celery broker: %r", error)
        return None


def count_messages(connection: Any, names: Iterable[str], if_missing: int = 0) -> dict[str, int]:
    """Return the length of each queue on a kombu connection."""
    counts = {}
    channel = connection.default_channel
    # On Redis, declaring writes nothing, and kombu's passive form ignores `global_keyprefix`.
    passive = connection.transport.driver_type != "redis"
    for name in names:
        try:
            counts[name] = channel.queue_declare(queue=name, passive=passive).message_count
        except connection.channel_errors as error:
            if str(error.reply_code) != "404":
                raise  # a locked or forbidden queue must not be reported as empty
            counts[name] = if_missing
    return counts
