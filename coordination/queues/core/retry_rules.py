"""The retry and dead-letter rules that all stores share.

The consumer's process applies these rules, using the attempt number in the message's receipt. The
exception is `after_lease_expiry`, which the Lua scripts and SQL functions implement themselves.
"""

import re

from coordination.exceptions import InvalidArgument
from coordination.kernel.backoff import backoff_ms
from coordination.kernel.reprs import short_repr
from coordination.queues.core.types import Declaration, SettleAction, Settlement

ERROR_LENGTH_MAX = 500
_RECEIPT = re.compile(r"([0-9]{1,9})\.[!-~]{1,400}")


def after_failure(
    declared: Declaration,
    receipt: str,
    *,
    error: str = "",
    delay_ms: int | None = None,
    base_ms: int,
    cap_ms: int,
    uniform: float,
) -> Settlement:
    """Decide what happens to a message after a failed attempt: a retry after a delay, or a move to
    the dead-letter queue.

    Args:
        declared: the queue's options.
        receipt: the receipt of the failed delivery.
        error: the error text to save with the message.
        delay_ms: the delay that the handler requested; None for exponential backoff.
        base_ms: the backoff after the first attempt.
        cap_ms: the maximum backoff.
        uniform: a random number in [0, 1), for jitter.
    """
    attempts = attempts_of(receipt)
    retry_delay_ms = delay_ms
    if retry_delay_ms is None:
        retry_delay_ms = backoff_ms(attempts, base_ms=base_ms, cap_ms=cap_ms, uniform=uniform)
    action = SettleAction.DEAD if is_last_attempt(declared, attempts) else SettleAction.RETRY
    return Settlement(receipt, action, retry_delay_ms, error[:ERROR_LENGTH_MAX])


def after_rejection(
    declared: Declaration, receipt: str, *, error: str = "", cap_ms: int
) -> Settlement:
    """Decide what happens to a message that its handler rejected: it is dead-lettered, or retried
    after `cap_ms` if the queue has no dead-letter queue.
    """
    action = SettleAction.RETRY if declared.dead_letter is None else SettleAction.DEAD
    return Settlement(receipt, action, cap_ms, error[:ERROR_LENGTH_MAX])


def after_lease_expiry(declared: Declaration, attempts: int) -> SettleAction:
    """Return whether to retry or dead-letter a message whose lease expired without an ack or nack.

    The message may have crashed its consumer. A store therefore marks a retried message as
    `suspect` and delivers it alone, so that another crash does not affect other messages.
    """
    return SettleAction.DEAD if 0 < expiry_limit(declared) <= attempts else SettleAction.RETRY


def expiry_limit(declared: Declaration) -> int:
    """Return the attempts after which a store dead-letters an expired lease, or 0 for never."""
    if declared.dead_letter is None or declared.returns_expired:
        return 0
    return declared.max_attempts


def is_last_attempt(declared: Declaration, attempts: int) -> bool:
    """Return whether a message that has failed `attempts` times must be dead-lettered."""
    return declared.dead_letter is not None and attempts >= declared.max_attempts


def attempts_of(receipt: str) -> int:
    """Return the attempt number in a receipt. Raises InvalidArgument if the receipt is
    malformed.
    """
    match = _RECEIPT.fullmatch(receipt) if isinstance(receipt, str) else None
    if match is None:
        raise InvalidArgument(
            f"Invalid receipt {short_repr(receipt)}. Pass a Delivery or its receipt attribute."
        )
    return int(match[1])
