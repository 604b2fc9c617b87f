"""Counts the messages that wait in Celery's queues, on any broker."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import partial
from typing import Any, Final

from celery import current_app

from coordination.base.celery_api import routing
from coordination.connections.celery import queues as celery_queues
from coordination.connections.celery.broker import broker_of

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
    """Return the length of each queue on a kombu connection. Raises if one cannot be read."""
    counts = {name: celery_queues.count(connection, name) for name in names}
    return {name: if_missing if found is None else found for name, found in counts.items()}
