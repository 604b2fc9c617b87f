"""The consumer behind `Queue.run()`.

The calling thread reserves one message for each idle worker thread, and prefetches more while the
handlers are fast. A worker that finds no next message acks all finished ones in one call. If the
handlers turn slow, the calling thread sends those acks and releases the prefetched messages.

A crash costs every reserved message an attempt. A message on its last attempt therefore never waits
for a worker or for its ack. A message whose previous lease expired (a "suspect") may have crashed
its consumer, so it runs alone.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import takewhile

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from coordination import conf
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
)
from coordination.failpoints import hit
from coordination.kernel.backoff import backoff_ms
from coordination.kernel.callables import require_sync_function
from coordination.queues.client import acknowledgements, op_ids
from coordination.queues.client.delivery import Delivery
from coordination.queues.client.handler_call import call_handler
from coordination.queues.client.handler_failures import capture_failure
from coordination.queues.client.lease_renewal import MessageLeaseRenewer, confirm_leases
from coordination.queues.client.prefetch_buffer import STOP_CHECK_S, PrefetchBuffer
from coordination.queues.client.queue_handle import QueueHandle
from coordination.queues.client.reservation import Reservation, ReservedBatch
from coordination.queues.client.settler import MessageSettler
from coordination.queues.client.tracing import handler_span
from coordination.queues.core import prefetch_rules
from coordination.queues.core.prefetch_rules import HOLD_S
from coordination.queues.core.retry_rules import is_last_attempt
from coordination.queues.core.types import Declaration
from coordination.queues.stores.protocol import PrefetchingStore
from coordination.runtime import clock
from coordination.runtime.shutdown import stop_on_signal

logger = logging.getLogger(__name__)

BACKOFF_MS, BACKOFF_MS_MAX = 250, 5_000


def run_consumer(
    queue: QueueHandle,
    handler: Callable[[Delivery], object],
    *,
    to_deliveries: Callable[[ReservedBatch], list[Delivery]],
    concurrency: int,
    stop: threading.Event | None,
) -> None:
    """Consume until `stop` is set or a signal arrives, then wait for running handlers.

    `to_deliveries` converts reserved messages to the objects that the handler receives. Raises
    InvalidArgument if called inside an event loop, or if the options passed to `queue()` differ
    from those saved in the store.
    """
    require_sync_function(handler, what="handler")
    require_no_event_loop("run()", "a thread")
    return_pooled_connections()  # free this thread's connections for the handlers
    with stop_on_signal(stop) as stopped:
        QueueConsumer(
            queue, handler, to_deliveries=to_deliveries, concurrency=concurrency, stop=stopped
        ).run()


class QueueConsumer:
    """Runs a handler on the messages of one queue, in a pool of threads."""

    _declared: Declaration
    """The queue's options when the last batch was reserved."""

    def __init__(
        self,
        queue: QueueHandle,
        handler: Callable[[Delivery], object],
        *,
        to_deliveries: Callable[[ReservedBatch], list[Delivery]],
        concurrency: int,
        stop: threading.Event,
    ) -> None:
        self._queue, self._handler, self._concurrency = queue, handler, concurrency
        self._to_deliveries, self._stop = to_deliveries, stop
        self._renewer = MessageLeaseRenewer(queue)
        self._settler = MessageSettler(queue, self._renewer, stop)
        self._buffer = PrefetchBuffer[Delivery](workers=concurrency, stop=stop)
        self._prefetch = 0
        self._peak_prefetch = 0
        """The largest prefetch since the store last requeued what it had fetched ahead."""
        self._op = op_ids.new()
        """The op id of the next `reserve` call. It is reused until the call's outcome is known."""
        self._op_reused = False
        """Whether the next `reserve` call is a retry: its op id, `_op`, was already sent in a call
        whose outcome is unknown.
        """

    def run(self) -> None:
        """Consume until `stop` is set, then wait for running handlers."""
        # The workers exit first, so leases are renewed until the last message is settled.
        with self._renewer.running(), self._worker_threads():
            self._reserve_loop()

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
            self._stop_prefetching(self._buffer.close())
            self._send_acks()
            for each in threads:
                if each.ident is not None:  # None if the thread could not be started
                    each.join()

    def _send_acks(self) -> None:
        with self._buffer.sending_acks() as finished:
            self._settler.ack(finished)

    # The reserving thread

    def _reserve_loop(self) -> None:
        buffer, failures = self._buffer, 0
        while not buffer.is_closed():
            idle_workers = self._wait_for_idle_workers()
            if idle_workers == 0 or buffer.is_closed():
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
                self._stop.wait(pause_ms / 1000)
                continue
            failures = 0
            self._renewer.add(deliveries)
            if any(each.suspect for each in deliveries):
                self._run_alone(deliveries)
            elif deliveries:
                self._dispatch(deliveries, max(idle_workers, buffer.demand()))

    def _wait_for_idle_workers(self) -> int:
        """Wait briefly until a worker thread needs a message, and return how many threads do.

        Also send the pending acks, and release the prefetched messages if the handlers are slow.
        """
        buffer = self._buffer
        buffer.wait_for_demand()
        # Read the demand first: once there is some, no worker leaves an ack behind.
        idle_workers = buffer.demand()
        is_stalled = buffer.is_stalled()
        self._send_acks()
        if is_stalled:
            self._stop_prefetching(buffer.take_prefetched())
        return idle_workers

    def _reserve(self, idle_workers: int) -> list[Delivery]:
        queue = self._queue
        self._declared = queue.declared
        self._adapt_prefetch()
        count = prefetch_rules.batch_size(idle_threads=idle_workers, prefetch=self._prefetch)
        try:
            batch = Reservation(
                queue.store, self._declared, op=self._op, count=count, wait_s=STOP_CHECK_S
            ).run()
        except OutcomeUnknown:
            self._op_reused = True
            raise  # a retry with the same op id, however late, finds any reserved messages
        deliveries = self._to_deliveries(batch)
        if self._op_reused:
            deliveries = confirm_leases(queue, deliveries)
        self._op, self._op_reused = op_ids.new(), False
        return deliveries

    def _adapt_prefetch(self) -> None:
        handled, handler_s = self._buffer.take_timings()
        limit = prefetch_rules.prefetch_limit(
            self._declared, body_bytes_max=conf.current().queues.body_bytes_max
        )
        self._prefetch = prefetch_rules.next_prefetch(
            self._prefetch, handled=handled, handler_s=handler_s, limit=limit
        )
        if prefetch_rules.has_collapsed(self._prefetch, peak=self._peak_prefetch):
            self._requeue_store_prefetch()
        self._peak_prefetch = max(self._peak_prefetch, self._prefetch)

    def _dispatch(self, deliveries: Sequence[Delivery], idle_workers: int) -> None:
        assigned, surplus = deliveries[:idle_workers], deliveries[idle_workers:]
        prefetched = list(takewhile(self._may_wait, surplus))
        if len(prefetched) < len(surplus):
            # Release before any handler starts, because one of them may crash the process.
            self._stop_prefetching(surplus[len(prefetched) :])
            if clock.monotonic() >= deliveries[0].trusted_until:
                # The release waited out an outage, so another consumer may have the rest by now.
                self._settler.release([*assigned, *prefetched])
                return
        deadline = min(clock.monotonic() + HOLD_S, deliveries[0].trusted_until)
        self._buffer.fill(assigned, prefetched, deadline=deadline)

    def _may_wait(self, delivery: Delivery) -> bool:
        """Return whether a message can safely wait in this process until a worker thread is free.

        A message must not wait if it is about to expire. Nor must it wait on its last attempt,
        because a crash of this process would then dead-letter it before the handler has run.
        """
        if is_last_attempt(self._declared, delivery.attempts):
            return False
        expires_at = delivery.expires_at
        return expires_at is None or expires_at.timestamp() > clock.time_ms() / 1000 + HOLD_S

    def _run_alone(self, deliveries: Sequence[Delivery]) -> None:
        for delivery in deliveries:
            self._buffer.wait_until_idle()
            self._buffer.fill([delivery], [], deadline=0)
        self._buffer.wait_until_idle()

    def _stop_prefetching(self, unstarted: Sequence[Delivery]) -> None:
        """Return the `unstarted` messages to the queue, and reset the prefetch count to 0."""
        self._settler.release(unstarted)
        self._buffer.take_timings()
        self._prefetch = 0
        if self._peak_prefetch:
            self._requeue_store_prefetch()

    def _requeue_store_prefetch(self) -> None:
        self._peak_prefetch = 0
        if isinstance(store := self._queue.store, PrefetchingStore):
            store.requeue_prefetched(self._declared)

    # The workers

    def _worker_loop(self) -> None:
        caller_tenants = tenants.current()
        try:
            while (delivery := self._buffer.wait_for_message()) is not None:
                self._close_old_connections()
                while delivery is not None:
                    # A tenant that one handler selects must not apply to the next message.
                    with tenants.activated(caller_tenants):
                        delivery = self._process(delivery)
                self._send_acks()
                self._buffer.mark_idle()
        finally:
            connections.close_all()

    def _process(self, delivery: Delivery) -> Delivery | None:
        """Handle a message, and return the next one that this worker should handle, if any."""
        is_last, started = is_last_attempt(self._declared, delivery.attempts), clock.monotonic()
        try:
            needs_ack = self._run_handler(delivery)
        except Exception:
            logger.exception(
                "%r could not be acked or nacked and will be delivered again", delivery
            )
            needs_ack = False
        if not needs_ack:
            self._renewer.remove([delivery])
        elif is_last:
            self._settler.ack([delivery])
        return self._buffer.finish(
            to_ack=delivery if needs_ack and not is_last else None,
            # Last attempts are never prefetched, so a run of them must not raise the prefetch.
            handler_s=None if is_last else clock.monotonic() - started,
        )

    def _run_handler(self, delivery: Delivery) -> bool:
        """Run the handler on a message, and return whether the message still has to be acked.

        If the handler raises, the message is nacked, unless the handler has already acked, nacked
        or rejected it.
        """
        hit("queue.body.before")
        try:
            with handler_span(self._queue.name, delivery):
                call_handler(
                    lambda: self._handler(delivery),
                    what="handler",
                    after_database_use=self._close_old_connections,
                )
        except BaseException as error:  # noqa: BLE001 - it fails the attempt
            # Catch SystemExit too: in a thread it would not end the process, and would go
            # unreported.
            capture_failure(error, [delivery])
            if not delivery.settled:
                nack = acknowledgements.for_nack(
                    self._queue.declared, [delivery.receipt], delay=None, error=error
                )
                self._settler.settle([delivery], nack)
            return False
        hit("queue.body.after")
        return not delivery.settled

    def _close_old_connections(self) -> None:
        try:
            close_old_connections()
        except Exception:
            logger.exception("%s: could not close old database connections.", self._queue)
