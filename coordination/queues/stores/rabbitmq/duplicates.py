"""Counts and logs the duplicates that a consumer drops."""

import logging
from collections.abc import Sequence
from contextlib import suppress

from coordination.exceptions import CoordinationError
from coordination.queues.stores.rabbitmq.delivery_state import DeliveryState
from coordination.queues.stores.rabbitmq.messages import UnackedMessage, is_foreign

logger = logging.getLogger(__name__)


class DuplicateReporter:
    """Reports the duplicates of one queue."""

    def __init__(self, queue: str, state: DeliveryState) -> None:
        self._queue = queue
        self._state = state
        self._has_logged = False

    def report(self, dropped: Sequence[UnackedMessage], *, deadline_ms: int) -> None:
        """Count the messages, and log the first of another program. Concord's own are routine."""
        foreign = [each for each in dropped if is_foreign(each.message)]
        if foreign and not self._has_logged:
            self._has_logged = True
            logger.warning(
                "queue %r dropped a duplicate: message %s has the same message_id and body as an "
                "earlier one. If it is another message, make the publisher set a message_id that "
                "is unique for each message. Further duplicates are counted on the queue's page.",
                self._queue,
                foreign[0].id,
            )
        with suppress(CoordinationError):  # a failed count must not fail a delivery
            self._state.add_duplicates(self._queue, len(dropped), deadline_ms=deadline_ms)
