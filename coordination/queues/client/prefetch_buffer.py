"""The state that the threads of `Queue.run()` share. This module makes no call to a store."""

import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from coordination import runtime
from coordination.queues.core.prefetch_rules import PREFETCH_MAX, HandlerTimings, shared_ack_wait_s
from coordination.runtime import clock

STOP_CHECK_S = 1.0
"""The longest that the reserving thread waits before it checks for shutdown."""


class PrefetchBuffer[M]:
    """Buffers a consumer's reserved messages for its worker threads, and their unsent acks.

    To save calls to the store, the consumer reserves extra messages in advance (prefetching), and
    acks collect here to be sent together.

    So that a slow handler cannot hold up those messages and acks, each batch of messages has a
    deadline. After the deadline, workers take no more prefetched messages, and send each ack at
    once.
    """

    def __init__(self, *, workers: int, stop: threading.Event) -> None:
        self._workers, self._stop = workers, stop
        self._mutex = runtime.mutex()
        self._filled = threading.Condition(self._mutex)
        """Idle workers wait on this condition."""
        self._changed = threading.Condition(self._mutex)
        """The reserving thread waits on this condition."""
        self._batch_finished = threading.Condition(self._mutex)
        """Workers with acks to send wait on this condition."""
        self._assigned: deque[M] = deque()
        """The messages for which a worker was idle. They start even after the deadline."""
        self._prefetched: deque[M] = deque()
        self._next_batch: tuple[Sequence[M], float] | None = None
        """Messages that were reserved ahead, and their deadline. They follow `_prefetched`."""
        self._unfinished: set[M] = set()
        """The messages of the latest batches whose handlers have not finished."""
        self._deadline = 0.0
        self._unacked: list[M] = []
        self._acks_in_transit = 0
        self._is_acking = False
        """Whether a worker is in `send_acks_in_turn`."""
        self._busy = 0
        """The number of workers that are running a handler or sending acks."""
        self._handling = 0
        self._timings = HandlerTimings()
        self._last_finish = 0.0
        self._closed = False

    def is_closed(self) -> bool:
        """Return whether the consumer is shutting down, so that workers get no more messages."""
        if self._stop.is_set():
            self._closed = True
        return self._closed

    @contextmanager
    def sending_acks(self) -> Iterator[list[M]]:
        """Remove and yield the handled but unacked messages, for the `with` block to ack."""
        with self._mutex:
            finished, self._unacked = self._unacked, []
            self._acks_in_transit += len(finished)
        try:
            yield finished
        finally:
            with self._mutex:
                self._acks_in_transit -= len(finished)
                if finished:
                    self._changed.notify()

    # For the workers

    def wait_for_message(self, timeout_s: float) -> M | None:
        """Wait for a message and count this worker as busy. Return None on shutdown or timeout."""
        with self._mutex:
            is_waiting = True
            while not self.is_closed():
                if self._assigned or (self._prefetched and clock.monotonic() < self._deadline):
                    self._busy += 1
                    return self._start_next()
                if not is_waiting:
                    return None
                is_waiting = self._filled.wait(timeout_s)
            self._changed.notify()
            return None

    def finish(
        self, message: M, *, needs_ack: bool, handler_s: float | None, takes_next: bool = True
    ) -> M | None:
        """Record the end of a handler call, and return the worker's next message.

        If the result is None, the worker must call `wait_for_batch`, `send_acks_in_turn` and
        `mark_idle`.

        Args:
            needs_ack: False if the handled `message` is already settled.
            handler_s: the call's duration, which is used to decide how many messages to prefetch.
                None leaves this call out of that decision.
            takes_next: False if the worker cannot start another message at once.
        """
        with self._mutex:
            now = clock.monotonic()
            self._handling -= 1
            self._unfinished.discard(message)
            if not self._unfinished:
                self._batch_finished.notify_all()
            if needs_ack:
                self._unacked.append(message)
            if handler_s is not None:
                gap_s = now - self._last_finish
                self._timings = self._timings.with_call(handler_s, since_previous_s=gap_s)
                self._last_finish = now
            if not takes_next or self._is_empty() or self.is_closed() or now >= self._deadline:
                return None
            return self._start_next()

    def wait_for_batch(self) -> None:
        """Wait briefly for the batch's other handlers, so that one call can send all acks."""
        with self._mutex:
            if self._unacked and self._unfinished and self._is_empty():
                self._batch_finished.wait(shared_ack_wait_s(self._timings))

    def send_acks_in_turn(self, send: Callable[[], None]) -> None:
        """Call `send` until no ack is left, unless another worker is doing that already.

        The messages that finish during one call to the store then share the next.
        """
        has_turn = False
        try:
            while True:
                with self._mutex:
                    if self._is_acking and not has_turn:
                        return
                    self._is_acking = has_turn = bool(self._unacked)
                if not has_turn:
                    return
                send()
        finally:
            if has_turn:  # `send` has raised
                self._is_acking = False

    def mark_idle(self) -> None:
        """Count this worker as idle."""
        with self._mutex:
            self._busy -= 1
            self._changed.notify()

    # For the reserving thread

    def fill(self, assigned: Sequence[M], prefetched: Sequence[M], *, deadline: float) -> None:
        """Hand newly reserved messages to the worker threads.

        `assigned` are for the workers that are idle now. `prefetched` are extra messages, which a
        worker may start only before `deadline`, a time on the monotonic clock.
        """
        with self._mutex:
            self._assigned.extend(assigned)
            if self._prefetched:  # these keep their own deadline
                self._next_batch = (prefetched, deadline) if prefetched else None
                self._unfinished.update(assigned, prefetched)
                return
            self._prefetched.extend(prefetched)
            self._unfinished = {*assigned, *prefetched}
            self._deadline = deadline
            self._filled.notify(len(assigned) + len(prefetched))

    def demand(self) -> int:
        """Return the number of idle worker threads for which the consumer should reserve messages.

        Return 0 while this buffer still holds messages, or too many acks are outstanding.
        """
        with self._mutex:
            return self._demand()

    def has_room(self) -> bool:
        """Return whether another batch may be reserved while the workers run this one."""
        with self._mutex:
            return self._has_room(counts_unacked=True)

    def wait_for_demand(self, *, or_room: bool = False) -> None:
        """Wait until a worker thread needs a message or the consumer stops, with a timeout.

        With `or_room`, the wait also ends if sending the acks would make `has_room` true.

        A slow handler must not hold up unsent acks and prefetched messages. The wait therefore
        times out at the current batch's deadline (see `fill`), so that the caller can send the acks
        and put the messages back in the queue.

        A call after that deadline returns at once if such acks or messages remain. If none remain,
        it waits up to `STOP_CHECK_S`.
        """
        with self._mutex:
            timeout_s = self._deadline - clock.monotonic()
            if timeout_s <= 0 and not (self._prefetched or self._unacked):
                timeout_s = STOP_CHECK_S
            self._changed.wait_for(
                lambda: (
                    self._demand()
                    or self.is_closed()
                    or (or_room and self._has_room(counts_unacked=self._is_acking))
                ),
                timeout_s,
            )

    def is_acking_in_time(self) -> bool:
        """Return whether a worker is sending the acks, and the batch's deadline has not passed."""
        with self._mutex:
            return self._is_acking and clock.monotonic() < self._deadline

    def is_stalled(self) -> bool:
        """Return whether the message handlers are too slow for prefetching.

        Workers are expected to get through each batch by its deadline (see `fill`). After that
        deadline, return True if a prefetched message is still waiting, or if every worker thread is
        still running a handler.
        """
        with self._mutex:
            is_backed_up = bool(self._prefetched) or self._handling == self._workers
            return is_backed_up and clock.monotonic() >= self._deadline

    def take_prefetched(self) -> list[M]:
        """Remove and return the prefetched messages that no worker has started to handle."""
        with self._mutex:
            unstarted = self._take_prefetched()
            self._unfinished.difference_update(unstarted)
        return unstarted

    def take_timings(self) -> HandlerTimings:
        """Return the timings of the finished handler calls, and reset them."""
        with self._mutex:
            timings, self._timings = self._timings, HandlerTimings()
        return timings

    def close(self) -> list[M]:
        """Make the workers exit once idle. Return the messages that no worker has taken."""
        with self._mutex:
            self._closed = True
            unstarted = [*self._assigned, *self._take_prefetched()]
            self._assigned.clear()
            self._filled.notify_all()
        return unstarted

    # The caller of these methods holds the mutex.

    def _is_empty(self) -> bool:
        return not (self._assigned or self._prefetched)

    def _start_next(self) -> M:
        message = (self._assigned or self._prefetched).popleft()
        self._handling += 1
        if not self._prefetched and self._next_batch is not None:
            (messages, self._deadline), self._next_batch = self._next_batch, None
            self._prefetched.extend(messages)
            self._filled.notify(len(messages))
            self._changed.notify()
        elif self._is_empty():
            self._changed.notify()
        return message

    def _take_prefetched(self) -> list[M]:
        unstarted = [*self._prefetched, *(self._next_batch[0] if self._next_batch else ())]
        self._prefetched.clear()
        self._next_batch = None
        return unstarted

    def _has_room(self, *, counts_unacked: bool) -> bool:
        if not self._prefetched or self._next_batch is not None:
            return False
        unacked = len(self._unacked) if counts_unacked else 0
        waiting = len(self._assigned) + len(self._prefetched)
        held = waiting + self._handling + unacked + self._acks_in_transit
        # With the next batch, a crash costs at most `workers + 2 * PREFETCH_MAX` messages.
        return held <= self._workers + PREFETCH_MAX and clock.monotonic() < self._deadline

    def _demand(self) -> int:
        # Slow acks hold back the next batch, which limits what a crash leaves unacked.
        if not self._is_empty() or self._acks_in_transit + len(self._unacked) > PREFETCH_MAX:
            return 0
        return self._workers - self._busy
