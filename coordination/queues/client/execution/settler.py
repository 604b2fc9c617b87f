"""Sends the acks, nacks and releases of `Queue.run()`, and retries them through outages."""

import itertools
import logging
import threading
from collections.abc import Sequence

from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.failpoints import hit
from coordination.queues.client import acknowledgements, exactly_once, op_ids
from coordination.queues.client.activity import activity
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution.stall_tracker import StallTracker
from coordination.queues.client.execution.suspect_gate import gate
from coordination.queues.client.handlers import Handler
from coordination.queues.client.lease_renewal import MessageLeaseRenewer
from coordination.queues.client.queue_handle import QueueHandle
from coordination.queues.core.prefetch_rules import ack_batches
from coordination.queues.core.types import SettleAction, Settlement
from coordination.queues.inbox.retention import InboxRetention
from coordination.queues.stores.companions import Companion, with_companion
from coordination.runtime import clock

logger = logging.getLogger(__name__)

SETTLE_RETRY_S = 0.25
"""Seconds between retries of a call that did not reach the store."""
_REFUSALS = (ErrorKind.BAD_VALUE, ErrorKind.CONSTRAINT, ErrorKind.MISTAKE)
"""The errors that are due to the statement. An operator can still add a missing grant or table."""


class MessageSettler:
    """Acks, nacks or releases a consumer's messages, and then stops renewing their leases.

    Failures are logged. The store accepts these calls even after a lease has expired, as long as no
    other consumer has reserved the message. During shutdown (once `stop` is set), an ack or nack is
    retried only until the lease expires, and a release is not retried.
    """

    def __init__(
        self,
        queue: QueueHandle,
        handler: Handler,
        renewer: MessageLeaseRenewer,
        inbox: InboxRetention | None,
        stop: threading.Event,
    ) -> None:
        self._queue, self._handler, self._stop = queue, handler, stop
        self._renewer, self._inbox = renewer, inbox
        self.stalls = StallTracker(queue, handler, stop)

    def ack(self, attempts: Sequence[HandlerAttempt]) -> None:
        """Ack messages whose handlers returned."""
        for batch in ack_batches(attempts, self._handler.ack_bytes):
            receipts = [attempt.delivery.receipt for attempt in batch]
            self.settle(batch, acknowledgements.for_ack(receipts))

    def settle(self, attempts: Sequence[HandlerAttempt], outcomes: Sequence[Settlement]) -> None:
        """Send the ack or nack of each message."""
        deliveries = [attempt.delivery for attempt in attempts]
        # Read the leases now, as renewals will move them.
        lease_ends = max(each.trusted_until for each in deliveries)
        try:
            self.stalls.record(attempts, outcomes)
            activity.record_attempts(self._handler, attempts, outcomes)
            stale = self._send(attempts, outcomes, retry_until=lease_ends)
            if self._inbox is not None:
                self._inbox.add(
                    exactly_once.key_of(each)
                    for each, outcome in zip(deliveries, outcomes, strict=True)
                    if outcome.action is SettleAction.ACK and each.receipt not in stale
                )
            for each in deliveries if stale else ():
                if each.receipt in stale:
                    logger.warning(
                        "%r was processed after its lease was lost; it may be delivered again", each
                    )
            hit("queue.settle.after")
        except Exception:
            logger.exception(
                "%r could not be acked or nacked and will be delivered again", deliveries
            )
        finally:
            self.drop(attempts)

    def release(self, attempts: Sequence[HandlerAttempt], *, delay_ms: int = 0) -> None:
        """Put messages that no handler has seen back in the queue, without counting an attempt."""
        if not attempts:
            return
        try:
            releases = [
                Settlement(attempt.delivery.receipt, SettleAction.RELEASE, delay_ms)
                for attempt in attempts
            ]
            self._send(attempts, releases, retry_until=0)
        except Exception as error:
            logger.warning(
                "%s: could not release %s messages; they will be redelivered when their leases "
                "expire: %s",
                self._queue,
                len(attempts),
                error,
                exc_info=not isinstance(error, CoordinationError),
            )
        finally:
            self.drop(attempts)

    def drop(self, attempts: Sequence[HandlerAttempt]) -> None:
        """Stop holding messages that are settled, or whose leases must expire."""
        deliveries = [attempt.delivery for attempt in attempts]
        self._renewer.remove(deliveries)
        gate.remove(deliveries)
        self._handler.after_settle(attempts)

    def _send(
        self,
        attempts: Sequence[HandlerAttempt],
        settlements: Sequence[Settlement],
        *,
        retry_until: float,
    ) -> list[str]:
        """Send acks, nacks or releases, and return the receipts that the store rejected as stale.

        Retry while the store is down. During shutdown, or if the database rejects the statement
        itself, raise instead once `retry_until` has passed.
        """
        try:
            companion = self._handler.before_settle(attempts, settlements)
            if companion is not None:
                return self._retry(settlements, companion, retry_until=retry_until)
        except DATABASE_ERRORS as error:
            if classify(error) not in _REFUSALS:
                raise
            settlements = self._handler.after_companion_error(attempts, settlements, error)
        try:
            return self._retry(settlements, None, retry_until=retry_until)
        except DATABASE_ERRORS as error:
            if classify(error) is not ErrorKind.BAD_VALUE:
                raise
        escaped = [_with_ascii_error(settlement) for settlement in settlements]
        return self._retry(escaped, None, retry_until=retry_until)

    def _retry(
        self, settlements: Sequence[Settlement], companion: Companion | None, *, retry_until: float
    ) -> list[str]:
        queue = self._queue
        store = with_companion(queue.store, companion)
        op = op_ids.new()
        failures = itertools.count()
        while True:
            try:
                return acknowledgements.try_settle(store, queue.declared, settlements, op=op)
            except (StoreUnavailable, OutcomeUnknown) as error:
                kind = classify(error)
                is_refused = kind in _REFUSALS
                if is_refused and (companion is not None or kind is ErrorKind.BAD_VALUE):
                    raise  # the caller has another statement to try
                if (is_refused or self._stop.is_set()) and clock.monotonic() > retry_until:
                    raise
                if next(failures) == 0:  # log once, because an outage may be long
                    logger.warning(
                        "%s: %s messages could not be acked, nacked or released; will retry: %s",
                        queue,
                        len(settlements),
                        error,
                    )
                threading.Event().wait(SETTLE_RETRY_S)


def _with_ascii_error(settlement: Settlement) -> Settlement:
    """Escape the characters that the database's encoding may lack."""
    return settlement._replace(error=settlement.error.encode("ascii", "backslashreplace").decode())
