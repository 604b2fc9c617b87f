"""The consumers behind `Queue.run()` and `Queue.consume()`.

`run()` reserves only as many messages as it can start at once, because reserving a message uses up
one of its attempts. A message whose previous lease expired (a "suspect") may have crashed its
consumer. It runs alone, so that another crash does not cost other messages an attempt.
"""

from __future__ import annotations

import itertools
import logging
import math
import queue as stdlib_queue
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Generic, TypeVar

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from coordination.connections.django_db import tenants
from coordination.connections.django_db.lifecycle import (
    close_old_connections,
    return_pooled_connections,
)
from coordination.connections.thread_pools import bind_worker, require_no_event_loop
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    NotSupportedByStore,
    OutcomeUnknown,
    StaleReceipt,
    StoreUnavailable,
)
from coordination.failpoints import hit
from coordination.kernel.backoff import backoff_ms
from coordination.kernel.callables import require_sync_function
from coordination.queues.client import acknowledgements, op_ids
from coordination.queues.client.handler_call import call_handler
from coordination.queues.client.lease_renewal import MessageLeaseRenewer, confirm_leases
from coordination.queues.client.protocols import LeasedMessage, QueueHandle
from coordination.queues.client.reservation import ReservedBatch, reserve
from coordination.queues.client.tracing import handler_span
from coordination.queues.core.types import SettleAction, Settlement
from coordination.queues.stores import declaration_cache
from coordination.runtime import clock
from coordination.runtime.shutdown import stop_on_signal
from coordination.security import encryption

M = TypeVar("M", bound=LeasedMessage)

logger = logging.getLogger(__name__)

STOP_CHECK_S = 1.0
"""How long to wait for messages before checking for shutdown."""
BACKOFF_MS, BACKOFF_MS_MAX = 250, 5_000
SETTLE_RETRY_S = 0.25
"""Seconds between retries of an ack or nack that did not reach the store."""


class QueueConsumer(Generic[M]):
    """Runs a handler on the messages of one queue, in a pool of threads.

    `to_deliveries` converts reserved messages to the objects that the handler receives.
    """

    def __init__(
        self,
        queue: QueueHandle,
        handler: Callable[[M], object],
        *,
        to_deliveries: Callable[[ReservedBatch], list[M]],
        concurrency: int,
    ) -> None:
        require_sync_function(handler, what="handler")
        self._queue, self._handler, self._concurrency = queue, handler, concurrency
        self._to_deliveries = to_deliveries
        self._renewer = MessageLeaseRenewer(queue)
        self._changed = threading.Condition()
        self._active = 0
        self._jobs: stdlib_queue.SimpleQueue[M | None] = stdlib_queue.SimpleQueue()
        self._stop = threading.Event()
        self._op = op_ids.new()
        """The op id of the next `reserve` call. It is reused until the call's outcome is known."""
        self._op_reused = False
        """Whether the next `reserve` call is a retry: its op id, `_op`, was already sent in a call
        whose outcome is unknown.
        """

    def run(self, stop: threading.Event | None) -> None:
        """Consume until `stop` is set or a signal arrives, then wait for running handlers.

        Raises InvalidArgument inside an event loop, or if the queue was declared differently.
        """
        require_no_event_loop("run()", "a thread")
        return_pooled_connections()  # free this thread's connections for the handlers
        # The workers exit first, so leases are renewed until the last message is settled.
        with stop_on_signal(stop) as self._stop, self._renewer.running(), self._worker_threads():
            self._reserve_loop(self._stop)

    @contextmanager
    def _worker_threads(self) -> Iterator[None]:
        """Run the worker threads during the block, and wait for them to finish when it exits."""
        # Use plain threads: a child process forked in an executor's thread exits with a failure
        # status.
        threads = [
            threading.Thread(
                target=bind_worker(self._worker_loop), name=f"concord-consumer-{number}"
            )
            for number in range(self._concurrency)
        ]
        try:
            for each in threads:
                each.start()
            yield
        finally:
            for _ in threads:
                self._jobs.put(None)
            for each in threads:
                if each.ident is not None:  # None if the thread could not be started
                    each.join()

    def _worker_loop(self) -> None:
        caller_tenants = tenants.current()
        try:
            while (delivery := self._jobs.get()) is not None:
                # A tenant that one handler selects must not apply to the next message.
                with tenants.activated(caller_tenants):
                    self._process(delivery)
        finally:
            connections.close_all()

    def _reserve_loop(self, stop: threading.Event) -> None:
        failures = 0
        while not stop.is_set():
            idle_workers = self._idle_workers()
            if idle_workers == 0:
                continue
            try:
                deliveries = self._reserve(idle_workers)
            except (InvalidArgument, NotSupportedByStore, ImproperlyConfigured):
                raise  # retrying cannot fix these
            except Exception as error:
                failures += 1
                pause_ms = backoff_ms(
                    failures, base_ms=BACKOFF_MS, cap_ms=BACKOFF_MS_MAX, uniform=1
                )
                unexpected = not isinstance(error, CoordinationError)
                logger.warning(
                    "%s: could not reserve messages; will retry: %s",
                    self._queue,
                    error,
                    exc_info=unexpected,
                )
                stop.wait(pause_ms / 1000)
                continue
            failures = 0
            self._dispatch(deliveries, stop)

    def _reserve(self, count: int) -> list[M]:
        queue = self._queue
        try:
            batch = reserve(
                queue.store, queue.declared, op=self._op, count=count, wait_s=STOP_CHECK_S
            )
        except OutcomeUnknown:
            self._op_reused = True
            raise  # a retry with the same op id, however late, finds any reserved messages
        deliveries = self._to_deliveries(batch)
        if self._op_reused:
            deliveries = confirm_leases(queue, deliveries)
        self._next_op()
        return deliveries

    def _next_op(self) -> None:
        self._op, self._op_reused = op_ids.new(), False

    def _dispatch(self, deliveries: Sequence[M], stop: threading.Event) -> None:
        for delivery in deliveries:
            self._renewer.add(delivery)
        for index, delivery in enumerate(deliveries):
            if delivery.suspect:
                self._wait_until_idle()
            if stop.is_set():
                self._release(deliveries[index:])
                return
            with self._changed:
                self._active += 1
            self._jobs.put(delivery)
            if delivery.suspect:
                self._wait_until_idle()

    def _process(self, delivery: M) -> None:
        try:
            close_old_connections()
            self._settle(delivery, self._run_handler(delivery))
        except Exception:
            logger.exception(
                "%r could not be acked or nacked and will be delivered again", delivery
            )
        finally:
            self._renewer.remove(delivery)
            try:
                close_old_connections()
            except Exception:
                logger.exception(
                    "Could not close old database connections after processing %r.", delivery
                )
            with self._changed:
                self._active -= 1
                self._changed.notify_all()

    def _run_handler(self, delivery: M) -> Settlement | None:
        """Run the handler on a message, and return the ack or nack to send to the store.

        The result is an ack if the handler returned, a nack if the handler raised, and None if the
        handler itself already acked, nacked or rejected the message.
        """
        hit("queue.body.before")
        try:
            with handler_span(self._queue.name, delivery):
                call_handler(lambda: self._handler(delivery), what="handler")
        except BaseException as error:
            # Catch SystemExit too: in a thread it would not end the process, and would go
            # unreported.
            logger.warning("%r failed", delivery, exc_info=encryption.for_logging(error))
            if delivery.settled:
                return None
            queue = self._queue.declared
            (failure,) = acknowledgements.for_nack(
                queue, [delivery.receipt], delay=None, error=error
            )
            return failure
        hit("queue.body.after")
        return None if delivery.settled else Settlement(delivery.receipt, SettleAction.ACK)

    def _settle(self, delivery: M, settlement: Settlement | None) -> None:
        """Send a message's ack or nack to the store, retrying through outages.

        The store accepts a late ack or nack as long as no other consumer has reserved the message.
        During shutdown, retries stop when the lease expires.
        """
        if settlement is None:
            return
        queue, op = self._queue, op_ids.new()
        lease_ends = delivery.trusted_until  # read it now, as renewals will move it
        for failures in itertools.count():
            try:
                acknowledgements.settle(queue.store, queue.declared, [settlement], op=op)
            except StaleReceipt as error:
                logger.warning(
                    "%r was processed after its lease was lost; it may be delivered again: %s",
                    delivery,
                    error,
                )
                return
            except (StoreUnavailable, OutcomeUnknown) as error:
                if self._stop.is_set() and clock.monotonic() > lease_ends:
                    raise
                if failures == 0:  # log once: an outage may be long and affect many messages
                    logger.warning(
                        "%r could not be acked or nacked; will retry: %s", delivery, error
                    )
                threading.Event().wait(SETTLE_RETRY_S)
            else:
                hit("queue.settle.after")
                return

    def _idle_workers(self) -> int:
        """Return the number of idle workers, waiting briefly if there are none."""
        with self._changed:
            if self._active >= self._concurrency:
                self._changed.wait(STOP_CHECK_S)
            return self._concurrency - self._active

    def _wait_until_idle(self) -> None:
        """Wait until no handler is running."""
        with self._changed:
            self._changed.wait_for(lambda: self._active == 0)

    def _release(self, deliveries: Sequence[M]) -> None:
        releases = [Settlement(each.receipt, SettleAction.RELEASE) for each in deliveries]
        for each in deliveries:
            self._renewer.remove(each)
        try:
            acknowledgements.try_settle(self._queue.store, self._queue.declared, releases)
        except CoordinationError as error:
            logger.warning(
                "%s: could not release %s messages; they will be redelivered when their leases "
                "expire: %s",
                self._queue,
                len(deliveries),
                error,
            )


def consume(
    queue: QueueHandle,
    *,
    to_deliveries: Callable[[ReservedBatch], list[M]],
    count: int,
    wait_s: float | None,
) -> Iterator[M]:
    """Yield messages until none arrives for `wait_s` (None: forever). Store errors propagate."""
    require_no_event_loop("consume()", "areserve()")
    store = queue.store
    pending: deque[M] = deque()
    idle_until = _deadline_after(wait_s)
    try:
        while True:
            op, left_s = op_ids.new(), max(0.0, idle_until - clock.monotonic())
            # Wait in short intervals, because another process may change the queue's options
            # meanwhile.
            batch = reserve(
                store,
                queue.declared,
                op=op,
                count=count,
                wait_s=min(left_s, declaration_cache.MAX_AGE_S),
            )
            if batch.is_empty:
                if left_s <= declaration_cache.MAX_AGE_S:
                    return
                continue
            until = batch.trusted_until
            pending.extend(to_deliveries(batch))
            # Once the lease has expired, the remaining messages may belong to another consumer.
            while pending and clock.monotonic() < until:
                yield pending.popleft()
            # The caller never received these messages, so release them without counting an attempt.
            release(queue, pending)
            pending.clear()
            idle_until = _deadline_after(wait_s)
    finally:
        release(queue, pending)


def _deadline_after(wait_s: float | None) -> float:
    return math.inf if wait_s is None else clock.monotonic() + wait_s


def release(queue: QueueHandle, deliveries: Iterable[LeasedMessage]) -> None:
    """Return reserved but unprocessed messages to the queue, without counting an attempt. If that
    fails, they are redelivered when their leases expire.
    """
    releases = [Settlement(each.receipt, SettleAction.RELEASE) for each in deliveries]
    if not releases:
        return
    try:
        acknowledgements.try_settle(queue.store, queue.declared, releases)
    except CoordinationError as error:
        logger.warning(
            "%s: could not release %s messages; they will be redelivered when their leases "
            "expire: %s",
            queue,
            len(releases),
            error,
        )
