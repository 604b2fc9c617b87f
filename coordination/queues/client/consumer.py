"""The consumer behind `Queue.run()`.

The calling thread reserves one message for each idle worker thread, and prefetches more while the
handlers are fast. During a backlog, it reserves the next batch while they run. A worker that finds
no next message waits briefly for the rest of its batch, and acks all finished ones in one call. If
the handlers turn slow, the calling thread sends those acks and releases the prefetched messages.

A crash costs every reserved message an attempt. A message on its last attempt therefore never waits
for a worker or for its ack. `suspect_gate` has the rules for a message that may have caused one.
"""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from itertools import takewhile
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from coordination import conf
from coordination.connections.django_db.lifecycle import return_pooled_connections
from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    NotSupportedByStore,
    OutcomeUnknown,
)
from coordination.kernel.backoff import backoff_ms
from coordination.queues.client import exactly_once, op_ids
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.consumer_options import ConsumerOptions, Pool
from coordination.queues.client.delivery import Delivery
from coordination.queues.client.execution.batch_turns import turns
from coordination.queues.client.execution.process_pool import ChildStarter, child_starter
from coordination.queues.client.execution.settler import MessageSettler
from coordination.queues.client.execution.suspect_gate import gate
from coordination.queues.client.execution.workers import Workers
from coordination.queues.client.handlers import Handler
from coordination.queues.client.lease_renewal import MessageLeaseRenewer, confirm_leases
from coordination.queues.client.prefetch_buffer import STOP_CHECK_S, PrefetchBuffer
from coordination.queues.client.queue_handle import QueueHandle
from coordination.queues.client.reservation import Reservation, ReservedBatch
from coordination.queues.core import prefetch_rules
from coordination.queues.core.prefetch_rules import BRIEF_CREDIT, HOLD_S
from coordination.queues.core.retry_rules import expiry_limit, is_last_attempt
from coordination.queues.core.types import POSTPONE_MS, Declaration
from coordination.queues.inbox.retention import InboxRetention
from coordination.queues.stores.companions import Companion, for_idle_queue, with_companion
from coordination.queues.stores.declaration_cache import share_options_in_code
from coordination.queues.stores.protocol import PrefetchingStore, QueueStore
from coordination.runtime import clock

logger = logging.getLogger(__name__)

BACKOFF_MS = 250
BACKOFF_MS_MAX = 1_000
WARN_EVERY = 5
"""During an outage, one in this many failed calls is logged."""
GRACE_S = 2.0
"""How long other consumers get to renew or settle after an outage. It exceeds their backoff."""
LAST_RECOVERY_MS = 1_000
"""How long a stopping consumer waits for a store that may still be down."""


@contextmanager
def prepared_consumer(
    queue: QueueHandle, handler: Handler, options: ConsumerOptions
) -> Iterator[Callable[[threading.Event], None]]:
    """Yield a function that consumes until its event is set, and then waits for running handlers.

    Enter this before starting any thread, because it may fork. Raises InvalidArgument inside an
    event loop, and NotSupportedByStore if the inbox is missing. The function raises InvalidArgument
    if the options passed to `queue()` differ from those saved in the store.
    """
    require_no_event_loop("run()", "a thread")
    if handler.atomic is not None:
        exactly_once.require_inbox(handler.atomic)
    return_pooled_connections()  # free this thread's connections for the handlers
    with ExitStack() as stack:
        has_children = options.pool is Pool.PROCESSES
        server = stack.enter_context(child_starter(queue, handler)) if has_children else None
        yield lambda stop: QueueConsumer(queue, handler, options, server, stop).run()


def _is_unhindered() -> bool:
    """Return whether a consumer could reserve without waiting for the others."""
    return not (gate.is_closed() or turns.is_contended())


def _until_next_poll_s() -> float:
    """Return a wait that ends at the same time for all consumers, so that they poll together."""
    return STOP_CHECK_S - clock.monotonic() % STOP_CHECK_S


class _GatedReservation(Reservation):
    """Polls only while no suspect is alone. After messages, the caller must call `end_reserve`."""

    def __init__(self, consumer: QueueConsumer, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._consumer = consumer

    def poll(self) -> ReservedBatch:
        if self._consumer.is_gated:
            gate.begin_reserve(self._consumer)
        self.store = self._consumer.prepare_reserve()
        self._consumer.is_idle = False  # also after an error, which may be this queue's alone
        batch = super().poll()
        self._consumer.is_idle = batch.is_empty
        if batch.is_empty and self._consumer.is_gated:
            gate.end_reserve(self._consumer)
            turns.give_back(self._consumer)
        return batch


class QueueConsumer:
    """Reserves the messages of one queue for its workers."""

    _declared: Declaration
    """The queue's options when the last batch was reserved."""

    def __init__(
        self,
        queue: QueueHandle,
        handler: Handler,
        options: ConsumerOptions,
        server: ChildStarter | None,
        stop: threading.Event,
    ) -> None:
        self._queue, self._handler, self._stop = queue, handler, stop
        self.is_gated = server is None
        """Whether a handler's crash would end this process, and not only a child."""
        self.is_idle = True
        """Whether the latest poll has found no message, or there was none yet."""
        self._renewer = MessageLeaseRenewer(queue)
        self._inbox = None if handler.atomic is None else InboxRetention(handler.atomic)
        self._settler = MessageSettler(queue, handler, self._renewer, self._inbox, stop)
        self._buffer = PrefetchBuffer[HandlerAttempt](workers=options.workers, stop=stop)
        self._workers = Workers(handler, options, server, self._buffer, self._settler)
        self._companion: Companion | None = None
        """The handler's part of the latest `reserve` call."""
        self._idle_workers = 0
        """How many workers were idle when the latest `reserve` call began."""
        self._is_starting = True
        self._failing_since = math.inf
        self._prefetch = 0
        self._has_backlog = False
        """Whether the latest batch was full, so that the next may be reserved while it runs."""
        self._credit = 3 * BRIEF_CREDIT
        """See `next_credit`."""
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
        with ExitStack() as stack:
            stack.callback(gate.leave, self)
            stack.callback(turns.give_back, self)
            if self._inbox is not None:
                stack.enter_context(self._inbox.running())
            # The workers exit first, so leases are renewed until the last message is settled.
            stack.enter_context(self._renewer.running())
            stack.enter_context(self._workers.running())
            try:
                self._reserve_loop()
                self._release_unconfirmed()
            finally:
                self._stop_prefetching(self._buffer.close())
                self._workers.send_acks()
        if self._workers.failure is not None:
            raise self._workers.failure

    def prepare_reserve(self) -> QueueStore:
        """Return the store for the next `reserve` call, with the handler's part of that call."""
        self._companion = self._handler.before_reserve(
            self._queue.store, self._declared, idle_workers=self._idle_workers
        )
        store = with_companion(self._queue.store, self._companion)
        return for_idle_queue(store) if self.is_idle else store

    def _reserve_loop(self) -> None:
        buffer = self._buffer
        failures = 0
        while not (buffer.is_closed() or self._workers.failure):
            self._workers.report_overruns()
            idle_workers = self._wait_for_idle_workers()
            if idle_workers is None or buffer.is_closed():
                continue
            started = clock.monotonic()
            try:
                deliveries = self._reserve(idle_workers)
            except InvalidArgument, NotSupportedByStore, ImproperlyConfigured:
                raise  # retrying cannot fix these
            except Exception as error:  # noqa: BLE001 - it is logged
                failures += 1
                self._failing_since = min(self._failing_since, started)
                self._back_off(error, failures)
                continue
            failures = 0
            self._failing_since = math.inf
            self._renewer.add(deliveries)
            attempts = [HandlerAttempt(delivery) for delivery in deliveries]
            if attempts := self._admit(attempts, is_ahead=idle_workers == 0):
                self._dispatch(attempts, max(idle_workers, buffer.demand()))
            if self._credit < BRIEF_CREDIT:
                turns.give_back(self)  # handlers that mostly wait leave the interpreter to others

    def _back_off(self, error: Exception, failures: int) -> None:
        if failures % WARN_EVERY == 1:
            logger.warning(
                "%s: could not reserve messages; will retry: %s",
                self._queue,
                error,
                exc_info=not isinstance(error, CoordinationError),
            )
        pause_ms = backoff_ms(failures, base_ms=BACKOFF_MS, cap_ms=BACKOFF_MS_MAX, uniform=1)
        self._stop.wait(pause_ms / 1000)

    def _recover(self) -> None:
        """After an outage, keep the next reserve from expiring leases that live consumers hold."""
        failed_s = clock.monotonic() - self._failing_since
        was_long = failed_s >= min(GRACE_S, self._declared.visibility_ms / 2000)
        if not (was_long or self._renewer.may_have_expired):
            return
        is_replay = self._queue.store.recover_reserve(self._declared, op=self._op)
        if is_replay:
            self._op_reused = True
        else:
            self._stop.wait(GRACE_S)
        # A replay expires no lease, so the grace period follows it.
        self._renewer.may_have_expired = is_replay

    def _release_unconfirmed(self) -> None:
        """On shutdown, release the messages of a reserve call whose reply was lost."""
        if not self._op_reused:
            return
        store = self._queue.store
        with suppress(CoordinationError):
            if store.recover_reserve(self._declared, op=self._op, deadline_ms=LAST_RECOVERY_MS):
                self._settler.release(
                    [HandlerAttempt(delivery) for delivery in self._fetch(count=1)]
                )

    def _wait_for_idle_workers(self) -> int | None:
        """Wait briefly until a worker thread needs a message, and return how many threads do.

        Return 0 to reserve a batch ahead, and None to reserve nothing.
        Also send the pending acks, and release the prefetched messages if the handlers are slow.
        """
        buffer = self._buffer
        wants_more = self._has_backlog and self._may_reserve_ahead() and _is_unhindered()
        buffer.wait_for_demand(or_room=wants_more)
        turns.give_back(self)
        # Read the demand first: once there is some, no worker leaves an ack behind.
        idle_workers = buffer.demand()
        is_stalled = buffer.is_stalled()
        if not buffer.is_acking_in_time():
            self._workers.send_acks()
        if is_stalled:
            self._stop_prefetching(buffer.take_prefetched())
        is_ahead = wants_more and buffer.has_room() and _is_unhindered()
        return idle_workers if idle_workers or is_ahead else None

    def _may_reserve_ahead(self) -> bool:
        # The next batch may hold a message on its last attempt. A running handler could crash the
        # process before that message is released, and the store must not dead-letter it then.
        is_safe = self._handler.limits_attempts or not expiry_limit(self._declared)
        return is_safe and self._prefetch > 0

    def _reserve(self, idle_workers: int) -> list[Delivery]:
        queue = self._queue
        is_fast = self._prefetch > 0 or self._credit >= BRIEF_CREDIT
        if self._has_backlog and is_fast and self.is_gated:
            turns.take(self, self._stop)
        self._has_backlog = False
        declared = self._declared = self._workers.declared = queue.declared
        share_options_in_code(queue.store, declared, is_starting=self._is_starting)
        self._is_starting = False
        self._recover()
        if self._stop.is_set():
            return []
        self._adapt_prefetch()
        self._idle_workers = idle_workers
        count = prefetch_rules.batch_size(idle_threads=idle_workers, prefetch=self._prefetch)
        if count == 0:
            return []
        # Ahead, this thread must not wait for messages, because it may soon have to release some.
        deliveries = self._fetch(count, wait_s=_until_next_poll_s() if idle_workers else 0)
        self._has_backlog = len(deliveries) == count
        return deliveries

    def _fetch(self, count: int, *, wait_s: float = STOP_CHECK_S) -> list[Delivery]:
        queue = self._queue
        declared = self._declared
        if self._handler.limits_attempts:
            declared = replace(declared, returns_expired=True)
        deliveries: list[Delivery] = []
        try:
            batch = _GatedReservation(
                self, queue.store, declared, op=self._op, count=count, wait_s=wait_s
            ).run()
            found = [Delivery(queue, m, trusted_until=batch.trusted_until) for m in batch.messages]
            is_late = batch.trusted_until - clock.monotonic() < declared.visibility_ms / 2000
            deliveries = confirm_leases(queue, found) if self._op_reused or is_late else found
        except OutcomeUnknown:
            self._op_reused = True
            raise  # a retry with the same op id, however late, finds any reserved messages
        finally:
            if self.is_gated:
                gate.end_reserve(self, deliveries)
        self._op, self._op_reused = op_ids.new(), False
        return deliveries

    def _admit(self, attempts: Sequence[HandlerAttempt], *, is_ahead: bool) -> list[HandlerAttempt]:
        """Return the messages that may start now, and put the others back in the queue."""
        suspect = next((attempt for attempt in attempts if attempt.delivery.suspect), None)
        if suspect is None or not self.is_gated:
            return list(attempts)
        self._has_backlog = False
        if is_ahead:  # a suspect must not wait among other messages
            self._settler.release(attempts)
            return []
        self._settler.release([attempt for attempt in attempts if attempt is not suspect])
        if gate.isolate(suspect.delivery):
            return [suspect]
        self._settler.release([suspect], delay_ms=POSTPONE_MS)
        return []

    def _adapt_prefetch(self) -> None:
        timings = self._buffer.take_timings()
        self._credit = prefetch_rules.next_credit(self._credit, timings)
        limit = prefetch_rules.prefetch_limit(
            self._declared, body_bytes_max=conf.current().queues.body_bytes_max
        )
        self._prefetch = prefetch_rules.next_prefetch(self._prefetch, timings, limit=limit)
        if prefetch_rules.has_collapsed(self._prefetch, peak=self._peak_prefetch):
            self._requeue_store_prefetch()
        self._peak_prefetch = max(self._peak_prefetch, self._prefetch)

    def _dispatch(self, attempts: Sequence[HandlerAttempt], idle_workers: int) -> None:
        assigned, surplus = attempts[:idle_workers], attempts[idle_workers:]
        prefetched = list(takewhile(self._may_wait, surplus))
        if len(prefetched) < len(surplus):
            # Release before any handler starts, because one of them may crash the process.
            self._stop_prefetching(surplus[len(prefetched) :])
            if clock.monotonic() >= attempts[0].delivery.trusted_until:
                # The release waited out an outage, so another consumer may have the rest by now.
                self._settler.release([*assigned, *prefetched])
                return
        self._handler.before_dispatch(
            [*assigned, *prefetched], self._companion, idle_workers=idle_workers
        )
        deadline = min(clock.monotonic() + HOLD_S, attempts[0].delivery.trusted_until)
        self._buffer.fill(assigned, prefetched, deadline=deadline)

    def _may_wait(self, attempt: HandlerAttempt) -> bool:
        """Return whether a message can safely wait in this process until a worker thread is free.

        A message must not wait if it is about to expire. Nor must it wait on its last attempt,
        because a crash of this process would then dead-letter it before the handler has run.
        """
        if is_last_attempt(self._declared, attempt.delivery.attempts):
            return False
        expires_at = attempt.delivery.expires_at
        return expires_at is None or expires_at.timestamp() > clock.time_ms() / 1000 + HOLD_S

    def _stop_prefetching(self, unstarted: Sequence[HandlerAttempt]) -> None:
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
