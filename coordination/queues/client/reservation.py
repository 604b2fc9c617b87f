"""Reserves messages, and waits for a notification when the queue is empty.

A notification can be lost, so a waiting consumer also polls once a second.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from coordination.exceptions import (
    CoordinationError,
    DecryptionFailed,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.queues.client import acknowledgements
from coordination.queues.client.decryption import decrypt_or_nack
from coordination.queues.core.types import (
    Declaration,
    ReservedMessage,
    ReserveResult,
    SettleAction,
    Settlement,
)
from coordination.queues.stores.protocol import QueueStore
from coordination.runtime import clock
from coordination.runtime.retry import retry_if_unknown
from coordination.runtime.waits import TimedWait, clean_up_if_interrupted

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


class Reservation:
    """The store calls of one `reserve()`, from a thread or for an asyncio task.

    If the store's reply is lost, a retry with the same op id `op` returns the messages that the
    first call reserved.
    """

    def __init__(
        self, store: QueueStore, declared: Declaration, *, op: str, count: int, wait_s: float | None
    ) -> None:
        """Prepare to reserve up to `count` messages, waiting up to `wait_s` (None: forever)."""
        self.store, self.declared, self.op = store, declared, op
        self._count = count
        self._wait = TimedWait(wait_s)
        self._unclaimed: Sequence[ReservedMessage] | None = ()
        """The messages to release if the caller leaves. None while a call's reply is missing."""
        self.sleep_s: float | None = None
        """The seconds until the next `poll`, or None if the last one has ended the reservation."""

    def run(self) -> ReservedBatch:
        """Poll until there are messages or the wait is over.

        Raises StoreUnavailable or OutcomeUnknown.
        """
        try:
            batch = self.poll()
            if self.sleep_s is not None:
                with self.store.wakeup(self.declared, self.op) as wakeup:
                    while self.sleep_s is not None:
                        wakeup.wait(self.sleep_s)
                        batch = self.poll()
        except BaseException as error:
            clean_up_if_interrupted(error, self.cancel)
            raise
        return batch

    def poll(self) -> ReservedBatch:
        """Reserve messages without waiting for any to arrive, and set `sleep_s`.

        Until the wait is over, a store may register the caller to be notified of the next message.
        The final poll removes that registration.
        """
        keep_waiting = clock.monotonic() < self._wait.until
        batch, poll_after_s = self._reserve(keep_waiting=keep_waiting)
        left_s = max(0.0, self._wait.until - clock.monotonic())
        goes_on = keep_waiting and batch.is_empty
        self.sleep_s = min(left_s, poll_after_s, POLL_INTERVAL_S) if goes_on else None
        return batch

    def cancel(self) -> None:
        """Release the reserved messages without counting an attempt, and stop waiting.

        If the store fails, the leases and the registration expire.
        """
        with suppress(CoordinationError):
            if self._unclaimed is None:
                self._reserve(keep_waiting=False)
            messages = self._unclaimed or ()
            releases = [Settlement(each.receipt, SettleAction.RELEASE) for each in messages]
            acknowledgements.try_settle(self.store, self.declared, releases)
            self._unclaimed = ()
            self.store.cancel_wait(self.declared, op=self.op)

    def _reserve(self, *, keep_waiting: bool) -> tuple[ReservedBatch, float]:
        """Return a batch and, in case it is empty, the seconds until the caller should poll again.

        The store must first delete any expired messages at the head of the queue, which can take
        several calls. If that lasts longer than the store's deadline, return an empty batch and 0.
        """
        store, declared = self.store, self.declared

        def call_store(deadline_ms: int) -> ReserveResult:
            return store.reserve(
                declared,
                op=self.op,
                count=self._count,
                waiter_ttl_ms=WAITER_TTL_MS if keep_waiting else 0,
                result_ttl_ms=declared.visibility_ms,
                deadline_ms=deadline_ms,
            )

        is_first = self.sleep_s is None
        step_ms = store.deadline_ms if is_first else self._wait.request_ms(store.deadline_ms)
        until = clock.monotonic() + step_ms / 1000
        while True:
            # If the call is retried, the lease may have started with the first try.
            trusted_until = clock.monotonic() + declared.visibility_ms / 1000
            self._unclaimed = None
            # Each step gets the whole deadline: a healthy store could miss what is left of it.
            result = retry_if_unknown(call_store, deadline_ms=step_ms)
            self._unclaimed = result.messages
            if result.messages:
                batch = _decrypted(store, declared, result.messages, trusted_until)
                self._unclaimed = batch.messages
                return batch, 0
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
