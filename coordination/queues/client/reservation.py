"""Reserves messages, and waits for a notification when the queue is empty.

A notification can be lost, so a waiting consumer also polls once a second.
"""

import math
from contextlib import suppress
from typing import NamedTuple

from coordination.exceptions import (
    CoordinationError,
    DecryptionFailed,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.queues.client.decryption import decrypt_or_nack
from coordination.queues.core.types import Declaration, ReservedMessage, ReserveResult
from coordination.queues.stores.protocol import QueueStore
from coordination.runtime import clock
from coordination.runtime.retry import retry_if_unknown

POLL_INTERVAL_S = 1.0
WAITER_TTL_MS = 3_000
"""How long a store remembers to notify a consumer that is waiting for a message.

Each poll renews the registration, so this must be longer than `POLL_INTERVAL_S`.
"""


class ReservedBatch(NamedTuple):
    """Reserved messages, and the time on the monotonic clock until which their leases are valid."""

    messages: list[ReservedMessage]
    trusted_until: float
    failure: DecryptionFailed | None = None
    """The error of a message that was reserved too, but was nacked because it is unreadable."""

    @property
    def is_empty(self) -> bool:
        """Whether the store returned no message at all."""
        return not self.messages and self.failure is None

    def raise_if_unreadable(self) -> None:
        """Raise DecryptionFailed if the store returned messages but none could be decrypted."""
        if self.failure is not None and not self.messages:
            raise self.failure


def reserve(
    store: QueueStore, declared: Declaration, *, op: str, count: int, wait_s: float | None
) -> ReservedBatch:
    """Reserve up to `count` messages, waiting up to `wait_s` (None: forever) for the first.

    If the store's reply is lost, a retry with the same op id `op` returns the messages that the
    first call reserved. Raises StoreUnavailable or OutcomeUnknown.
    """
    batch, poll_after_s = reserve_once(
        store, declared, op=op, count=count, keep_waiting=wait_s != 0
    )
    if not batch.is_empty or wait_s == 0:
        return batch
    until = math.inf if wait_s is None else clock.monotonic() + wait_s
    with store.wakeup(declared, op) as wakeup:
        while batch.is_empty and (left_s := until - clock.monotonic()) > 0:
            wakeup.wait(min(left_s, poll_after_s, POLL_INTERVAL_S))
            # The final poll also removes the waiter from the store.
            keep_waiting = clock.monotonic() < until
            batch, poll_after_s = reserve_once(
                store, declared, op=op, count=count, keep_waiting=keep_waiting
            )
    return batch


def cancel_wait(store: QueueStore, declared: Declaration, *, op: str) -> None:
    """Unregister the consumer that is waiting for messages in the `reserve` call with id `op`.

    If the store call fails, the registration expires after WAITER_TTL_MS.
    """
    with suppress(CoordinationError):
        store.cancel_wait(declared, op=op)


def reserve_once(
    store: QueueStore, declared: Declaration, *, op: str, count: int, keep_waiting: bool
) -> tuple[ReservedBatch, float]:
    """Reserve up to `count` messages without waiting for any to arrive.

    Return the batch and, in case it is empty, the seconds until the caller should poll again. With
    `keep_waiting`, the store also registers the caller to be notified of the next message.

    The store must first delete any expired messages at the head of the queue, which can take
    several calls. If that lasts longer than `store.deadline_ms`, return an empty batch and 0.
    """

    def call_store(deadline_ms: int) -> ReserveResult:
        return store.reserve(
            declared,
            op=op,
            count=count,
            waiter_ttl_ms=WAITER_TTL_MS if keep_waiting else 0,
            result_ttl_ms=declared.visibility_ms,
            deadline_ms=deadline_ms,
        )

    until = clock.monotonic() + store.deadline_ms / 1000
    while True:
        # If the call is retried, the lease may have started with the first try.
        trusted_until = clock.monotonic() + declared.visibility_ms / 1000
        # Each step gets the whole deadline: a healthy store could miss what is left of it.
        result = retry_if_unknown(call_store, deadline_ms=store.deadline_ms)
        if result.messages:
            return _decrypted(store, declared, result.messages, trusted_until), 0
        if result.poll_after_ms or clock.monotonic() >= until:
            return ReservedBatch([], trusted_until), result.poll_after_ms / 1000


def _decrypted(
    store: QueueStore, declared: Declaration, messages: list[ReservedMessage], trusted_until: float
) -> ReservedBatch:
    try:
        readable, failure = decrypt_or_nack(store, declared, messages)
    except StoreUnavailable as error:
        # Only the read of the move permits failed. The messages are leased to this op id.
        raise OutcomeUnknown(str(error), name=declared.name, store=store.alias) from error
    return ReservedBatch(readable, trusted_until, failure)
