"""Republishes a delivered RabbitMQ message for a delayed retry, or as a dead letter.

The original is acked once the broker confirms the copy. The decision to retry or dead-letter is
already saved in `DeliveryState`. If a step fails here, RabbitMQ redelivers the original, and the
consumer that receives it repeats the step.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from coordination.connections.rabbitmq.store import ConfirmStatus
from coordination.exceptions import CoordinationError
from coordination.failpoints import hit
from coordination.queues.core import declarations
from coordination.queues.core.types import Declaration, Settlement
from coordination.queues.stores.rabbitmq import messages, topology
from coordination.queues.stores.rabbitmq.delivered_messages import Inbox
from coordination.queues.stores.rabbitmq.delivery_state import (
    DeliveryState,
    delayed_copy_id,
    outcome_of,
)
from coordination.queues.stores.rabbitmq.messages import UnackedMessage
from coordination.queues.stores.rabbitmq.publisher import ConfirmingPublisher
from coordination.runtime import clock

logger = logging.getLogger(__name__)

DEAD_LETTER_RETRY_S = 5.0
"""The seconds to wait before trying again to dead-letter a message that the dead-letter queue
rejected.
"""
DELAY_RETRY_S = 1.0
"""The seconds to wait before trying again to publish a failed message to a delay queue."""


class Redelivery:
    """Delays and dead-letters messages. One instance serves all threads of the process."""

    def __init__(self, publisher: ConfirmingPublisher, state: DeliveryState) -> None:
        self._publisher = publisher
        self._state = state

    def try_dead_letter(
        self,
        queue: Declaration,
        inbox: Inbox,
        unacked: UnackedMessage,
        error: str,
        *,
        op: str,
        deadline_ms: int | None,
    ) -> bool:
        """Move a message to the dead-letter queue. On a store error, log it and return False.

        After such an error, the move is retried when RabbitMQ redelivers the message.
        """
        try:
            self.dead_letter(queue, inbox, unacked, error, op=op, deadline_ms=deadline_ms)
        except CoordinationError as failure:
            logger.warning(
                "could not dead-letter message %s; will retry when it is redelivered: %s",
                unacked.id,
                failure,
            )
            return False
        return True

    def delay(
        self,
        queue: Declaration,
        inbox: Inbox,
        unacked: UnackedMessage,
        settlement: Settlement,
        *,
        deadline_ms: int | None,
    ) -> None:
        """Republish a message whose processing failed, so that it is retried after a delay.

        If the publish fails, it is repeated when RabbitMQ redelivers the original message.
        """
        outcome = outcome_of(settlement)
        copy = delayed_copy_id(outcome.attempt, outcome.reserved_by)
        self.publish_delayed(
            queue, inbox, unacked, copy=copy, delay_ms=outcome.delay_ms, deadline_ms=deadline_ms
        )

    def publish_delayed(
        self,
        queue: Declaration,
        inbox: Inbox,
        unacked: UnackedMessage,
        *,
        copy: str,
        delay_ms: int,
        deadline_ms: int | None,
    ) -> None:
        """Publish a copy of a message for delivery after `delay_ms`, and ack the original.

        `copy` is a unique id that distinguishes this copy from other copies of the message.
        """
        envelope = messages.exact_copy(unacked.message, unacked.id, to=queue.name, copy=copy)
        hit("rabbitmq.delay.before")
        try:
            self._publisher.delay(
                envelope, topology.delay_bucket_ms(delay_ms), deadline_ms=deadline_ms
            )
        except CoordinationError as error:
            logger.warning(
                "could not delay message %s; will retry when it is redelivered: %s",
                unacked.id,
                error,
            )
            # Do not requeue at once, which would hammer a broker that is short of memory.
            inbox.hold(f"later.{copy}", unacked, clock.monotonic() + DELAY_RETRY_S)
            inbox.schedule_expiry()
        else:
            hit("rabbitmq.delay.after")
            inbox.ack([unacked])

    def dead_letter(
        self,
        queue: Declaration,
        inbox: Inbox,
        unacked: UnackedMessage,
        error: str,
        *,
        op: str,
        deadline_ms: int | None,
    ) -> None:
        """Publish a copy of a message to the dead-letter queue, and ack the original.

        If the dead-letter queue rejects the copy, for example because it is full, try again later.
        Raises StoreUnavailable or OutcomeUnknown. After either error, RabbitMQ redelivers the
        original, and `DeliveryState` shows that it still has to be dead-lettered.
        """
        envelope = messages.dead_letter_copy(unacked.message, unacked.id, queue, error)
        try:
            (verdict,) = self._publisher.send(queue, [envelope], deadline_ms=deadline_ms)
            if verdict is ConfirmStatus.CONFIRMED:
                self._state.mark_done(queue.name, [unacked.key], op=op, died=True)
        except BaseException:
            inbox.give_back([unacked])
            raise
        if verdict is ConfirmStatus.CONFIRMED:
            inbox.ack([unacked])
            return
        # Do not let the broker dead-letter it: it would retry only after three minutes, and would
        # lose the error text.
        logger.warning(
            "%s: %s",
            unacked.id,
            self._publisher.rejection_error(declarations.for_dead_letters(queue), [verdict]),
        )
        inbox.hold(f"dead.{op}.{unacked.key}", unacked, clock.monotonic() + DEAD_LETTER_RETRY_S)
        inbox.schedule_expiry()

    def republish(
        self,
        queue: Declaration,
        inbox: Inbox,
        stale: Sequence[UnackedMessage],
        *,
        deadline_ms: int | None,
    ) -> list[UnackedMessage]:
        """Republish messages and ack the originals, which resets the broker's delivery count.
        Return the messages that could not be republished, for the caller to process as they are.
        """
        copies = [messages.exact_copy(each.message, each.id, to=queue.name) for each in stale]
        try:
            verdicts = self._publisher.send(queue, copies, deadline_ms=deadline_ms)
        except CoordinationError as error:
            logger.warning(
                "could not republish %s messages to reset RabbitMQ's count of their deliveries; "
                "will retry on their next delivery: %s",
                len(stale),
                error,
            )
            return list(stale)
        except BaseException:
            inbox.give_back(stale)
            raise
        renewed = {
            each.key
            for each, verdict in zip(stale, verdicts, strict=True)
            if verdict is ConfirmStatus.CONFIRMED
        }
        inbox.ack(each for each in stale if each.key in renewed)
        return [each for each in stale if each.key not in renewed]
