"""Keeps a message that may crash the process apart from the process's other messages.

A crash costs every message that the process holds an attempt, whichever message caused it.

- A message is *held* from the time a consumer reserves it until it is settled or released.
- A *suspect* is a message whose last lease expired, so it may have caused a crash. After a crash,
  every message that was held is a suspect.

The consumers that run their handlers in this process's threads share one gate, with two rules:

1. A suspect starts once the other messages are settled, and the gate is *closed* while it runs: no
   consumer reserves messages. Neither wait applies to a handler that has already run for
   `ALONE_S`, so a slow handler cannot stall the process.
2. One suspect runs at a time. The consumer postpones any other, which costs no attempt.

A message that crashes at once therefore costs a healthy one an attempt at most. One that crashes
later, or beside a slow handler, costs its neighbours an attempt each time, as its first crash did.

A pool of processes needs no gate, because a crash ends only one child.
"""

import threading
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from coordination import runtime
from coordination.queues.client.delivery import Delivery
from coordination.runtime import clock

ALONE_S: Final = 1.0
"""How long a handler may keep other messages waiting."""


class _Batch(NamedTuple):
    """The reserve call that returned a held message. Its time is in monotonic seconds."""

    consumer: object
    reserved_at: float


class SuspectGate:
    """Tracks the messages that this process's consumers hold, and their calls to reserve more."""

    def __init__(self) -> None:
        self._reset()
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        self._mutex = runtime.mutex()
        self._changed = threading.Condition(self._mutex)
        self._held: dict[Delivery, _Batch] = {}
        self._reserving: set[object] = set()
        """The consumers that have a reserve call in progress."""
        self._closed_until = 0.0
        self._suspect: Delivery | None = None
        """The suspect that is running or about to."""

    def is_closed(self) -> bool:
        """Return whether `begin_reserve` would wait."""
        return clock.monotonic() < self._closed_until

    def begin_reserve(self, consumer: object) -> None:
        """Wait until the gate is open. The consumer must then reserve, and call `end_reserve`."""
        with self._mutex:
            self._wait_until(lambda: self._closed_until)
            self._reserving.add(consumer)

    def end_reserve(self, consumer: object, deliveries: Iterable[Delivery] = ()) -> None:
        """Record the messages that the consumer has reserved."""
        batch = _Batch(consumer=consumer, reserved_at=clock.monotonic())
        with self._mutex:
            self._reserving.discard(consumer)
            self._held |= dict.fromkeys(deliveries, batch)
            self._changed.notify_all()

    def remove(self, deliveries: Sequence[Delivery]) -> None:
        """Record that these messages are no longer held. Open the gate if one is the suspect."""
        with self._mutex:
            for delivery in deliveries:
                self._held.pop(delivery, None)
            if self._suspect is None:
                return  # no thread is waiting
            if self._suspect not in self._held:
                self._suspect = None
                self._closed_until = 0.0
            self._changed.notify_all()

    def leave(self, consumer: object) -> None:
        """Remove a consumer that has stopped, and the messages that it still held."""
        with self._mutex:
            self._reserving.discard(consumer)
            abandoned = [
                delivery for delivery, batch in self._held.items() if batch.consumer is consumer
            ]
        self.remove(abandoned)

    def isolate(self, suspect: Delivery) -> bool:
        """Close the gate, and wait briefly for the other messages to be settled.

        Return True if `suspect` may run, and False if the caller must postpone it. In both cases,
        the caller must `remove` it afterwards.
        """
        with self._mutex:
            started = clock.monotonic()
            if self._suspect is not None:
                return False

            # One `ALONE_S` for reserve calls in progress, and one for the messages they return.
            give_up_at = started + 2 * ALONE_S
            self._suspect = suspect
            self._closed_until = give_up_at + ALONE_S
            self._wait_until(lambda: min(self._others_busy_until(suspect, started), give_up_at))

            # The suspect's own time begins now, which may open the gate sooner than planned.
            self._closed_until = clock.monotonic() + ALONE_S
            self._changed.notify_all()
            return True

    def _wait_until(self, get_deadline: Callable[[], float]) -> None:
        """Release the mutex and wait for a deadline that other threads may move meanwhile."""
        while (left_s := get_deadline() - clock.monotonic()) > 0:
            self._changed.wait(left_s)

    def _others_busy_until(self, suspect: Delivery, started: float) -> float:
        """Return when every other message will have been held for `ALONE_S`, or 0 without any."""
        reserve_times = [
            batch.reserved_at for delivery, batch in self._held.items() if delivery is not suspect
        ]
        if self._reserving:  # A reserve call in progress may still return messages.
            reserve_times.append(started)
        if not reserve_times:
            return 0.0
        return max(reserve_times) + ALONE_S


gate: Final = SuspectGate()
