"""Captures the exception with which a consumer failed to process messages."""

import logging
from collections.abc import Iterable

from coordination.queues.client.delivery import Delivery
from coordination.queues.core.retry_rules import is_last_attempt
from coordination.security.failures import FailureSite, capture

logger = logging.getLogger("coordination.queues.client.consumer")


def capture_failure(
    error: object, deliveries: Iterable[Delivery | str], *, is_rejected: bool = False
) -> None:
    """Capture `error` if it was raised. A bare receipt is skipped, because it names no message."""
    if not isinstance(error, BaseException) or error.__traceback__ is None:
        return
    sites = [
        FailureSite(
            object="message",
            name=f"{each.queue.store.alias} {each.id}",
            step=f"{each.queue.name} handler",
            attempt=each.attempts,
            dead_letter=is_rejected or is_last_attempt(each.queue.declared, each.attempts),
        )
        for each in deliveries
        if isinstance(each, Delivery)
    ]
    if sites:
        capture(error, *sites, log=logger)
