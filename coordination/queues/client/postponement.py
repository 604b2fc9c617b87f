"""Decides whether a handler's exception puts its message back without using an attempt."""

import logging
from dataclasses import replace
from typing import Final

from coordination.kernel.handler_signals import is_rejection, requested_delay_ms
from coordination.queues.client import outage_probe
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.delivery import Delivery
from coordination.queues.core.attempt_rules import may_commit
from coordination.queues.core.outage_rules import OutageRecord, after_outage
from coordination.queues.core.types import SettleAction, Settlement
from coordination.security.tracebacks import error_text

logger = logging.getLogger(__name__)

DELAY_MS_MIN: Final = 50
"""Without a delay, a message would return to the head of its queue, and starve the others."""


def postpone_for(
    attempt: HandlerAttempt, error: BaseException, *, written: str | None = None
) -> Settlement | None:
    """Have the consumer release the message, unless `error` is the handler's own failure.

    Return the release, or None. Call this after the handler's transaction, on the database
    `written`, has ended. A further call for the same attempt returns the same.
    """
    if may_commit(attempt.progress.state) and not attempt.is_error_examined:
        attempt.is_error_examined = True
        if (release := requested_release(attempt.delivery, error)) is not None:
            attempt.progress.withdraw(release)
        elif not is_rejection(error):
            try:
                _postpone_for_outage(attempt, error, written)
            except Exception:  # it must not hide the handler's error
                logger.warning(
                    "Could not probe the databases of %r.", attempt.delivery, exc_info=True
                )
    requested = attempt.progress.requested
    return requested if requested and requested.action is SettleAction.RELEASE else None


def requested_release(delivery: Delivery, error: BaseException) -> Settlement | None:
    """Return the release that the handler requests by raising `error`, if it requests one."""
    delay_ms = requested_delay_ms(error)
    if delay_ms is None:
        return None
    return Settlement(delivery.receipt, SettleAction.RELEASE, max(delay_ms, DELAY_MS_MIN))


def postpone_during_outage(attempt: HandlerAttempt, outage: OutageRecord) -> bool:
    """Put the message back and return True, if the outage that its handler has met goes on.

    Another call would only repeat the handler's other effects, such as an email.
    """
    if outage.database is not None and outage_probe.is_still_down(outage.database):
        attempt.postpone(outage.error, delay_ms=outage.delay_ms)
        return True
    attempt.outage = replace(outage, database=None)
    outage_probe.drop_read_only_sessions()
    return False


def _postpone_for_outage(
    attempt: HandlerAttempt, error: BaseException, written: str | None
) -> None:
    finding = outage_probe.find_outage(error, written=written)
    if finding is None:
        return
    outage = after_outage(
        attempt.outage or OutageRecord(),
        finding.evidence,
        error=f"The handler met an outage: {error_text(finding.error)}",
        database=finding.database,
    )
    if outage is not None:
        attempt.outage = outage
        attempt.postpone(outage.error, delay_ms=outage.delay_ms)
        outage_probe.drop_read_only_sessions()
