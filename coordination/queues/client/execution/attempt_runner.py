"""Runs one attempt at a message in the current thread, and decides how to settle it."""

import logging

from django.db import connections

from coordination.connections.django_db import tenants
from coordination.connections.django_db.lifecycle import reuse_connections
from coordination.failpoints import hit
from coordination.kernel.handler_signals import is_rejection
from coordination.queues.client import acknowledgements, exactly_once
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.handler_call import call_handler
from coordination.queues.client.handler_failures import capture_failure, hiding_secrets
from coordination.queues.client.handlers import Handler
from coordination.queues.client.postponement import postpone_during_outage, postpone_for
from coordination.queues.client.tracing import handler_span
from coordination.queues.core.attempt_rules import AttemptAction, HandlerExit, outcome
from coordination.queues.core.types import SettleAction, Settlement
from coordination.runtime.attempt_context import run_attempt

logger = logging.getLogger(__name__)


class AttemptRunner:
    """Runs the attempts of one worker thread or child process."""

    def __init__(self, handler: Handler) -> None:
        self._handler = handler
        self._tenants = tenants.current()

    def run(self, attempt: HandlerAttempt) -> Settlement | None:
        """Run the handler. Return the message's outcome, or None if it needs none any more."""
        return run_attempt(self._run, attempt)

    def _run(self, attempt: HandlerAttempt) -> Settlement | None:
        delivery = attempt.delivery
        hit("queue.body.before")
        attempt.progress.start(is_atomic=self._handler.atomic is not None)
        try:
            if postpone_during_outage(attempt, atomic=self._handler.atomic):
                return _settlement(attempt, HandlerExit.RETURNED)
            # A tenant that one handler selects must not apply to the next message.
            with tenants.activated(self._tenants), handler_span(delivery.queue.name, delivery):
                call_handler(
                    lambda: self._call(attempt),
                    what="handler",
                    after_database_use=self.check_connections,
                )
        except BaseException as error:  # noqa: BLE001 - it fails the attempt
            # Catch SystemExit too: in a thread it would not end the process, and would go
            # unreported.
            if not attempt.progress.is_timed_out:
                capture_failure(error, [delivery], is_rejected=is_rejection(error))
            return _settlement(attempt, HandlerExit.RAISED, error)
        hit("queue.body.after")
        return _settlement(attempt, HandlerExit.RETURNED)

    def _call(self, attempt: HandlerAttempt) -> None:
        try:
            self._handler(attempt)
        except BaseException as error:
            hiding_secrets(error, [attempt.delivery])
            if not isinstance(error, Exception):
                raise
            # Inside the span, which must record no error, and before the connections are reset.
            if postpone_for(attempt, error, atomic=self._handler.atomic) is None:
                raise

    def check_connections(self) -> None:
        """Close the database connections that the next handler should not use."""
        try:
            reuse_connections()
        except Exception:
            logger.exception("Could not close a handler's old database connections.")

    @property
    def is_spent(self) -> bool:
        """Whether `refresh` must be called before the next attempt."""
        return False

    def refresh(self) -> None:
        """Replace the process that runs the attempts. A thread has none."""

    def close(self) -> None:
        """Free what the attempts have used."""
        connections.close_all()


def abort(handler: Handler, attempt: HandlerAttempt, error: BaseException) -> Settlement | None:
    """Fail an attempt that timed out or crashed, unless its handler finds another ending.

    The result is that of `AttemptRunner.run`.
    """
    if handler.atomic is not None:
        exactly_once.end_attempt(attempt.delivery, using=handler.atomic)  # frees its row locks
    has_failed = True
    try:
        # This may call the project's receivers, and may log the error itself.
        has_failed = run_attempt(handler.after_abort, attempt, error)
    finally:
        if has_failed:
            capture_failure(error, [attempt.delivery])
    return _settlement(attempt, HandlerExit.ABORTED, error)


def _settlement(
    attempt: HandlerAttempt, handler_exit: HandlerExit, error: BaseException | None = None
) -> Settlement | None:
    receipt = attempt.delivery.receipt
    match outcome(attempt.progress.state, handler_exit):
        case AttemptAction.ACK:
            return Settlement(receipt, SettleAction.ACK)
        case AttemptAction.NACK:
            if attempt.progress.after_failure is not None:
                return attempt.progress.after_failure
            declared = attempt.delivery.queue.declared
            if error is not None and is_rejection(error):
                return acknowledgements.for_reject(declared, [receipt], error=error)[0]
            return acknowledgements.for_nack(declared, [receipt], delay=None, error=error)[0]
        case AttemptAction.AS_REQUESTED:
            return attempt.progress.requested
        case AttemptAction.NOTHING:
            return None
