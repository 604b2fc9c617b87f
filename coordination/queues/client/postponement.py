"""Decides whether a handler's exception puts its message back without using an attempt."""

from coordination.kernel.handler_signals import requested_delay_ms
from coordination.queues.client.delivery import Delivery
from coordination.queues.core.attempt_rules import may_commit
from coordination.queues.core.types import SettleAction, Settlement


def postpone_for(delivery: Delivery, error: BaseException) -> Settlement | None:
    """Have the consumer release the message, unless `error` is the handler's own failure.

    Return the release, or None. Call this after the handler's transaction has ended. A further call
    for the same attempt returns the same.
    """
    attempt = delivery._attempt
    if may_commit(attempt.state):
        delay_ms = requested_delay_ms(error)
        if delay_ms is not None:
            attempt.withdraw(Settlement(delivery.receipt, SettleAction.RELEASE, delay_ms))
    requested = attempt.requested
    return requested if requested and requested.action is SettleAction.RELEASE else None
