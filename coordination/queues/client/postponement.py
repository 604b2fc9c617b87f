"""Gathers the facts about a handler's exception, and applies what `outage_rules` decides."""

import logging
from dataclasses import replace

from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.error_origins import causes, has_unknown_outcome
from coordination.kernel.handler_signals import is_rejection, requested_delay_ms
from coordination.queues.client import outage_probe
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.delivery import Delivery
from coordination.queues.core.attempt_rules import may_commit
from coordination.queues.core.outage_rules import (
    ErrorFacts,
    NextStep,
    OutageRecord,
    after_error,
    prolonged,
)
from coordination.queues.core.types import SettleAction, Settlement
from coordination.security.tracebacks import error_text

logger = logging.getLogger(__name__)


def postpone_for(
    attempt: HandlerAttempt,
    error: BaseException,
    *,
    atomic: str | None = None,
    is_commit_pending: bool = False,
) -> Settlement | None:
    """Have the consumer release the message, unless `error` uses the attempt.

    Return the release, or None. Call this after the handler's transaction, on the database
    `atomic`, has ended. A further call for the same attempt returns the same.
    """
    if may_commit(attempt.progress.state) and not attempt.is_error_examined:
        attempt.is_error_examined = True
        facts = replace(_examine(error, atomic), is_commit_pending=is_commit_pending)
        if attempt.may_repeat is not None and (facts.down is not None or is_commit_pending):
            facts = replace(facts, may_repeat=attempt.may_repeat(error))
        decision = after_error(facts, attempt.outage)
        attempt.outage = decision.outage or attempt.outage
        if decision.step is not NextStep.FAIL:
            reason = decision.outage.reason if decision.outage else ""
            attempt.postpone(reason, delay_ms=decision.delay_ms)
    requested = attempt.progress.requested
    return requested if requested and requested.action is SettleAction.RELEASE else None


def hold_back_after(attempt: HandlerAttempt, error: BaseException, *, atomic: str | None) -> None:
    """Hold back the function of an attempt that has timed out for good, if a server is silent."""
    facts = _examine(error, atomic)
    if facts.down is not None and attempt.may_repeat and not attempt.may_repeat(error):
        attempt.outage = after_error(replace(facts, may_repeat=False)).outage


def requested_release(delivery: Delivery, error: BaseException) -> Settlement | None:
    """Return the release that the handler requests by raising `error`, if it requests one."""
    decision = after_error(ErrorFacts(requested_delay_ms=requested_delay_ms(error)))
    if decision.step is not NextStep.POSTPONE:
        return None
    return Settlement(delivery.receipt, SettleAction.RELEASE, decision.delay_ms)


def postpone_during_outage(attempt: HandlerAttempt, *, atomic: str | None) -> bool:
    """Put the message back and return True, if an outage that its handler has met goes on.

    A call would fail too, perhaps after other effects, such as an email.
    """
    outage = attempt.outage
    if outage is None or outage.server is None:
        return False
    if outage_probe.is_down(outage.server, tries_write=outage.is_full, atomic=atomic):
        _wait(attempt, prolonged(outage))
        return True
    attempt.outage = OutageRecord(outages=outage.outages)
    outage_probe.drop_read_only_sessions()
    return False


def postpone_unstarted(attempt: HandlerAttempt, reason: str) -> None:
    """Put back a message whose handler could not be called, each time for longer."""
    outage = replace(attempt.outage or OutageRecord(), reason=reason)
    _wait(attempt, prolonged(outage))


def _wait(attempt: HandlerAttempt, outage: OutageRecord) -> None:
    attempt.outage = outage
    attempt.postpone(outage.reason, delay_ms=outage.delay_ms)


def _examine(error: BaseException, atomic: str | None) -> ErrorFacts:
    facts = ErrorFacts(
        requested_delay_ms=requested_delay_ms(error),
        is_rejection=is_rejection(error),
        is_atomic=atomic is not None,
    )
    if facts.requested_delay_ms is not None or facts.is_rejection:
        return facts  # a probe could change nothing
    try:
        errors = causes(error, with_context=True)
        is_full = any(classify(cause) is ErrorKind.FULL for cause in errors)
        down = outage_probe.find_outage(error, tries_write=is_full, atomic=atomic)
        return replace(
            facts,
            text=error_text(error),
            is_outcome_unknown=has_unknown_outcome(error),
            down=down,
            is_full=is_full,
            is_replaced=down is not None and not outage_probe.has_caused(down, error),
        )
    except Exception:  # it must not hide the handler's error
        logger.warning("Could not examine a handler's error.", exc_info=True)
        return facts
