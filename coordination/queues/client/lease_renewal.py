"""Lease renewal for messages that are being processed: one thread per consumer, in batches."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

from django.db import connections

from coordination import runtime
from coordination.exceptions import CoordinationError, StaleReceipt
from coordination.queues.client import acknowledgements
from coordination.queues.client.delivery import Delivery
from coordination.queues.client.queue_handle import QueueHandle
from coordination.queues.core.types import BATCH_MAX, Capability
from coordination.runtime import clock
from coordination.runtime.shutdown import background_thread

logger = logging.getLogger(__name__)

RENEWALS_PER_LEASE = 3
"""How many times a lease is renewed within one visibility timeout."""
RETRY_S = 0.25
"""Seconds between attempts while the store is unreachable."""


class MessageLeaseRenewer:
    """Renews the leases of the messages that one consumer is processing."""

    def __init__(self, queue: QueueHandle) -> None:
        self._queue = queue
        self._mutex = runtime.mutex()
        self._deliveries: set[Delivery] = set()
        self._stop = threading.Event()
        self.may_have_expired = False
        """Set when renewals have failed until a lease was nearly over. The consumer resets it."""

    @contextmanager
    def running(self) -> Iterator[None]:
        """Renew leases in a background thread during the block, if the store supports it."""
        if Capability.EXTEND not in self._queue.store.capabilities:
            yield
            return
        with background_thread(self._run, name="concord-leases", stop=self._stop):
            yield

    def add(self, deliveries: Iterable[Delivery]) -> None:
        """Start renewing the leases of `deliveries`."""
        with self._mutex:
            self._deliveries.update(deliveries)

    def remove(self, deliveries: Iterable[Delivery]) -> None:
        """Stop renewing the leases of `deliveries`."""
        with self._mutex:
            self._deliveries.difference_update(deliveries)

    def _run(self) -> None:
        is_failing = False
        # A lease that expires during an outage must be renewed before a reserve call finds it.
        while not self._stop.wait(RETRY_S if is_failing else self._interval_s()):
            was_failing = is_failing
            is_failing = False
            try:
                self._renew_all()
            except CoordinationError as error:
                is_failing = True
                self._note_expiry()
                if not was_failing:
                    logger.warning("%s: could not renew leases; will retry: %s", self._queue, error)
            except Exception:
                logger.exception("unexpected error while renewing message leases; will retry")
        connections.close_all()  # a SQLite store uses Django's connection

    def _note_expiry(self) -> None:
        next_result_at = clock.monotonic() + RETRY_S + self._queue.store.deadline_ms / 1000
        with self._mutex:
            if any(delivery.trusted_until <= next_result_at for delivery in self._deliveries):
                self.may_have_expired = True

    def _interval_s(self) -> float:
        try:
            return self._queue.declared.visibility_ms / 1000 / RENEWALS_PER_LEASE
        except CoordinationError:
            # The store may have been down since startup, in which case nothing is reserved yet.
            return RETRY_S

    def _renew_all(self) -> None:
        with self._mutex:
            deliveries = list(self._deliveries)
        for start in range(0, len(deliveries), BATCH_MAX):
            batch = deliveries[start : start + BATCH_MAX]
            renew(self._queue, batch)
            self.remove(each for each in batch if each.lost)


def renew(queue: QueueHandle, deliveries: Sequence[Delivery]) -> None:
    """Renew the leases of `deliveries`. Set `lost` on each whose receipt is no longer valid."""
    lease_ms = queue.declared.visibility_ms
    requested_at = clock.monotonic()
    stale: tuple[str, ...] = ()
    try:
        receipts = [each.receipt for each in deliveries]
        acknowledgements.extend(queue.store, queue.declared, receipts, lease_ms=lease_ms)
    except StaleReceipt as error:
        stale = error.receipts
    for each in deliveries:
        if each.receipt in stale:
            each.lost = True
        else:
            each.trusted_until = requested_at + lease_ms / 1000


def confirm_leases(queue: QueueHandle, deliveries: Sequence[Delivery]) -> list[Delivery]:
    """Renew the leases of messages that a retried or late `reserve` call returned.

    Renewal is needed because the leases started with the original call, so their remaining time is
    unknown. Return the deliveries whose lease is not known to be lost.
    """
    if not deliveries or Capability.EXTEND not in queue.store.capabilities:
        return list(deliveries)
    try:
        renew(queue, deliveries)
    except CoordinationError as error:
        logger.warning(
            "%s: could not confirm the leases of %s messages; another consumer may hold them: %s",
            queue,
            len(deliveries),
            error,
        )
        for each in deliveries:
            each.trusted_until = clock.monotonic()
    return [each for each in deliveries if not each.lost]
