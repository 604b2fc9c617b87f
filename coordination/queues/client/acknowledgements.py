"""Sends acks, nacks, rejections, releases and lease extensions to a queue's store.

The store checks each message's receipt separately, so an error lists exactly the receipts that are
no longer valid.
"""

from collections.abc import Sequence
from random import Random
from typing import Any

from coordination.exceptions import DecryptionFailed, StaleReceipt
from coordination.kernel.handler_signals import is_rejection
from coordination.kernel.reprs import short_repr
from coordination.queues.client import op_ids
from coordination.queues.client.message import to_delay_ms
from coordination.queues.core import retry_rules
from coordination.queues.core.types import (
    RESULT_TTL_MS,
    Declaration,
    SettleAction,
    Settlement,
)
from coordination.queues.stores.message_encryption import binding, encrypt_error
from coordination.queues.stores.protocol import QueueStore
from coordination.runtime.retry import retry_if_unknown
from coordination.security.tracebacks import error_text


def check_receipt(receipt: str) -> str:
    """Validate a receipt that the caller passed as a string."""
    retry_rules.attempts_of(receipt)
    return receipt


def for_ack(receipts: Sequence[str]) -> list[Settlement]:
    """Return one `Settlement` per receipt, which instructs the store to ack that message."""
    return [Settlement(receipt, SettleAction.ACK) for receipt in receipts]


def for_nack(
    declared: Declaration, receipts: Sequence[str], *, delay: Any, error: object
) -> list[Settlement]:
    """Return the instructions (`Settlement`) for the store to nack these messages.

    Each message is retried, or is moved to the dead-letter queue if it has no attempts left.
    """
    delay_ms = None if delay is None else to_delay_ms(delay)
    failures = [
        retry_rules.after_failure(
            declared,
            receipt,
            error=error_text(error),
            delay_ms=delay_ms,
            base_ms=declared.backoff_ms,
            cap_ms=declared.backoff_max_ms,
            uniform=jitter_of(receipt),
        )
        for receipt in receipts
    ]
    return _with_encrypted_errors(declared, failures, error)


def for_retry(declared: Declaration, receipt: str, *, delay_ms: int, error: object) -> Settlement:
    """Return the instruction to retry a message, whatever the queue's `max_attempts`."""
    (nack,) = for_nack(declared, [receipt], delay=delay_ms / 1000, error=error)
    return nack._replace(action=SettleAction.RETRY)


def jitter_of(receipt: str) -> float:
    """Return a number in [0, 1) that spreads out retries, and is the same in every process."""
    return Random(str(receipt)).random()  # noqa: S311 - nothing is secured by it


def for_reject(
    declared: Declaration, receipts: Sequence[str], *, error: object
) -> list[Settlement]:
    """Return the instructions (`Settlement`) for the store to dead-letter these messages.

    If the queue has no dead-letter queue, the messages are retried after the maximum backoff.
    """
    cap_ms = declared.backoff_max_ms
    rejections = [
        retry_rules.after_rejection(declared, receipt, error=error_text(error), cap_ms=cap_ms)
        for receipt in receipts
    ]
    if not isinstance(error, BaseException) or is_rejection(error):
        rejections = [rejection._replace(is_refusal=True) for rejection in rejections]
    return _with_encrypted_errors(declared, rejections, error)


def settle(
    store: QueueStore,
    declared: Declaration,
    settlements: Sequence[Settlement],
    *,
    op: str | None = None,
    result_ttl_ms: int = RESULT_TTL_MS,
) -> None:
    """Send acks, nacks or releases to the store. Raises StaleReceipt, which lists the receipts that
    the store rejected.
    """
    stale = try_settle(store, declared, settlements, op=op, result_ttl_ms=result_ttl_ms)
    if stale:
        raise stale_receipt_error(declared, stale, store=store)


def try_settle(
    store: QueueStore,
    declared: Declaration,
    settlements: Sequence[Settlement],
    *,
    op: str | None = None,
    result_ttl_ms: int = RESULT_TTL_MS,
) -> list[str]:
    """Send acks, nacks or releases to the store, and return the receipts that it rejected as no
    longer valid.
    """
    if not settlements:
        return []
    op_id = op_ids.new() if op is None else op
    accepted = retry_if_unknown(
        lambda deadline_ms: store.settle(
            declared, settlements, op=op_id, result_ttl_ms=result_ttl_ms, deadline_ms=deadline_ms
        ),
        deadline_ms=store.deadline_ms,
    )
    results = zip(settlements, accepted, strict=True)
    return [settlement.receipt for settlement, was_accepted in results if not was_accepted]


def extend(
    store: QueueStore, declared: Declaration, receipts: Sequence[str], *, lease_ms: int
) -> None:
    """Extend the leases of the messages with these `receipts` to `lease_ms` from now.

    Raises StaleReceipt, which lists the receipts that are no longer valid.
    """
    if not receipts:
        return
    extended = retry_if_unknown(
        lambda deadline_ms: store.extend(
            declared, receipts, lease_ms=lease_ms, deadline_ms=deadline_ms
        ),
        deadline_ms=store.deadline_ms,
    )
    stale = [receipt for receipt, is_valid in zip(receipts, extended, strict=True) if not is_valid]
    if stale:
        raise stale_receipt_error(declared, stale, store=store)


def stale_receipt_error(
    declared: Declaration, stale: Sequence[str], *, store: QueueStore
) -> StaleReceipt:
    """Build the StaleReceipt error for receipts that the store rejected as no longer valid.

    A receipt is stale once its lease has expired or its message was acked, nacked or released.
    """
    subject = (
        f"receipt {short_repr(stale[0])} is" if len(stale) == 1 else f"{len(stale)} receipts are"
    )
    return StaleReceipt(
        f"Queue {declared.name!r}: {subject} stale, because the lease expired or the message was "
        "already settled. Another consumer may be processing it.",
        name=declared.name,
        store=store.alias,
        receipts=stale,
    )


def _with_encrypted_errors(
    declared: Declaration, failures: list[Settlement], error: object
) -> list[Settlement]:
    """Return `failures` with their error text encrypted, because it may quote a message body.

    All of `failures` must have the same error text.
    """
    if not failures or isinstance(error, DecryptionFailed):  # operators need that one in clear
        return failures
    exception = type(error).__name__ if isinstance(error, BaseException) else ""
    stored = encrypt_error(failures[0].error, exception=exception, queues=binding(declared.name))
    return [each._replace(error=stored) for each in failures]
