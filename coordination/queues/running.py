"""A supervised consumer: `queue.run(handler)`.

It takes no more messages than it can begin at once, since each attempt is counted when a message is
taken. A suspect, whose last taker vanished with it, runs while nothing else does: if it kills this
process, too, it takes no innocent message's attempt with it.
"""

from __future__ import annotations

import itertools
import logging
import queue as stdlib_queue
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from coordination import clock
from coordination.connections import tenants
from coordination.connections.renewing import close_old_connections, return_pooled_connections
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
from coordination.kernel.callables import require_plain
from coordination.queues import operation_ids, settling
from coordination.queues.calling import called
from coordination.queues.delivery import Delivery
from coordination.queues.keeping import LeaseKeeper, relied_on
from coordination.queues.traces import handling
from coordination.queues.types import Settlement, Verb
from coordination.queues.waiting import take
from coordination.stopping import told_to_stop
from coordination.threads import bind_worker, refuse_in_event_loop

if TYPE_CHECKING:
    from coordination.queues.api import Queue

logger = logging.getLogger(__name__)

WAIT_S = 1.0
"""How long it waits for messages before it looks whether it is to stop."""
PAUSE_MS, PAUSE_MS_MAX = 250, 5_000
AGAIN_S = 0.25
"""How long after a failure it tries again to settle a message."""


class Runner:
    """Workers of one queue in this process."""

    def __init__(
        self, queue: Queue, handler: Callable[[Delivery], object], *, concurrency: int
    ) -> None:
        require_plain(handler, what="handler")
        self._queue, self._handler, self._concurrency = queue, handler, concurrency
        self._keeper = LeaseKeeper(queue)
        self._changed = threading.Condition()
        self._active = 0
        self._begun: stdlib_queue.SimpleQueue[Delivery | None] = stdlib_queue.SimpleQueue()
        self._stop = threading.Event()
        self._op = operation_ids.new()
        """Of the next call that takes: made again, until its answer is known."""
        self._repeats = False
        """Whether it was made before."""

    def run(self, stop: threading.Event | None) -> None:
        """Work until `stop` is set or a signal comes; what is under way is completed first.

        Raises InvalidArgument in an event loop, and where the queue was declared otherwise.
        """
        refuse_in_event_loop("run()", "a thread")
        return_pooled_connections()  # the handlers need them, and this thread does not
        # Its threads end first: leases are kept until their last message is settled.
        with told_to_stop(stop) as self._stop, self._keeper.running(), self._working():
            self._feed(self._stop)

    @contextmanager
    def _working(self) -> Iterator[None]:
        """Threads that work on what is begun, and have done so when the block is left."""
        # Of its own: a child that is forked in one of an executor tells its parent that it failed.
        threads = [
            threading.Thread(target=bind_worker(self._serve), name=f"concord-consumer-{number}")
            for number in range(self._concurrency)
        ]
        try:
            for each in threads:
                each.start()
            yield
        finally:
            for _ in threads:
                self._begun.put(None)
            for each in threads:
                if each.ident is not None:  # else there was no room for another thread
                    each.join()

    def _serve(self) -> None:
        of_caller = tenants.current()
        try:
            while (delivery := self._begun.get()) is not None:
                # A tenant that one handler selects must not apply to the next message.
                with tenants.activated(of_caller):
                    self._work(delivery)
        finally:
            connections.close_all()

    def _feed(self, stop: threading.Event) -> None:
        failures = 0
        while not stop.is_set():
            free = self._free()
            if free == 0:
                continue
            try:
                taken = self._take(free)
            except (InvalidArgument, NotSupportedByStore, ImproperlyConfigured):
                raise  # no time will mend it
            except Exception as error:
                failures += 1
                pause_ms = backoff_ms(failures, base_ms=PAUSE_MS, cap_ms=PAUSE_MS_MAX, uniform=1)
                unexpected = not isinstance(error, CoordinationError)
                logger.warning(
                    "%s: nothing is taken for now: %s", self._queue, error, exc_info=unexpected
                )
                stop.wait(pause_ms / 1000)
                continue
            failures = 0
            self._begin(taken, stop)

    def _take(self, count: int) -> list[Delivery]:
        queue = self._queue
        try:
            found = take(queue.store, queue.declared, op=self._op, count=count, wait_s=WAIT_S)
        except OutcomeUnknown:
            self._repeats = True
            raise  # what it took is found again with the same op, however long that takes
        until = found.trusted_until
        taken = [Delivery(queue, each, trusted_until=until) for each in found.taken]
        if self._repeats:
            taken = relied_on(queue, taken)
        self._next_op()
        return taken

    def _next_op(self) -> None:
        self._op, self._repeats = operation_ids.new(), False

    def _begin(self, taken: Sequence[Delivery], stop: threading.Event) -> None:
        for delivery in taken:
            self._keeper.keep(delivery)
        for place, delivery in enumerate(taken):
            if delivery.suspect:
                self._idle()
            if stop.is_set():
                self._give_back(taken[place:])
                return
            with self._changed:
                self._active += 1
            self._begun.put(delivery)
            if delivery.suspect:
                self._idle()

    def _work(self, delivery: Delivery) -> None:
        try:
            close_old_connections()
            self._settle(delivery, self._outcome(delivery))
        except Exception:
            logger.exception("%r is not settled, and comes again", delivery)
        finally:
            self._keeper.let_go(delivery)
            try:
                close_old_connections()
            except Exception:
                logger.exception("Database connections were not closed after %r.", delivery)
            with self._changed:
                self._active -= 1
                self._changed.notify_all()

    def _outcome(self, delivery: Delivery) -> Settlement | None:
        """What became of it by its handler; None when that has settled it."""
        hit("queue.body.before")
        try:
            with handling(delivery):
                called(lambda: self._handler(delivery), what="handler")
        except BaseException as error:
            # Also SystemExit: in a thread it ends nothing, and would be told by nobody.
            logger.warning("%r failed", delivery, exc_info=True)
            if delivery.settled:
                return None
            queue = self._queue.declared
            (failed,) = settling.failed(queue, [delivery.receipt], delay=None, error=error)
            return failed
        hit("queue.body.after")
        return None if delivery.settled else Settlement(delivery.receipt, Verb.ACK)

    def _settle(self, delivery: Delivery, settlement: Settlement | None) -> None:
        """Tell the store, again and again: also a late word counts while nobody else has it.

        Who is to stop waits no longer than the lease.
        """
        if settlement is None:
            return
        queue, op = self._queue, operation_ids.new()
        lease_ends = delivery.trusted_until  # now: meanwhile it is extended
        for failures in itertools.count():
            try:
                settling.settle(queue.store, queue.declared, [settlement], op=op)
            except StaleReceipt as error:
                logger.warning("%r was done by a taker that had lost it: %s", delivery, error)
                return
            except (StoreUnavailable, OutcomeUnknown) as error:
                if self._stop.is_set() and clock.monotonic() > lease_ends:
                    raise
                if failures == 0:  # an outage may be long, and there are many of these
                    logger.warning("%r is not settled yet: %s", delivery, error)
                threading.Event().wait(AGAIN_S)
            else:
                hit("queue.settle.after")
                return

    def _free(self) -> int:
        """How many may be begun; waits a moment while none may."""
        with self._changed:
            if self._active >= self._concurrency:
                self._changed.wait(WAIT_S)
            return self._concurrency - self._active

    def _idle(self) -> None:
        """Wait until nothing is being worked on."""
        with self._changed:
            self._changed.wait_for(lambda: self._active == 0)

    def _give_back(self, taken: Sequence[Delivery]) -> None:
        settlements = [Settlement(each.receipt, Verb.RELEASE) for each in taken]
        for each in taken:
            self._keeper.let_go(each)
        try:
            settling.stale_of(self._queue.store, self._queue.declared, settlements)
        except CoordinationError as error:
            logger.warning("%s: %s come again later: %s", self._queue, len(taken), error)
