"""Lets the busy consumers of a process take turns to reserve and start a batch.

Their threads share one interpreter. If fifty consumers prefetched at once, no batch would start
in time, and each would be released and reserved again. With turns, batches stay large, few
connections are in use, and every queue is served in the order of asking.
"""

import threading
from collections import deque
from typing import Final

from coordination import runtime
from coordination.runtime import clock

TURNS: Final = 3
"""One consumer can reserve, and one ack, while the third runs its batch."""
TURN_S: Final = 0.25
"""After this time a turn passes on, so that a consumer whose store hangs holds up no other."""


class BatchTurns:
    """Hands out `TURNS` turns, first come, first served."""

    def __init__(self) -> None:
        self._reset()
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        self._mutex = runtime.mutex()
        self._ends: dict[object, float] = {}
        """When the turn of each consumer that has one is over."""
        self._waiting = deque[tuple[object, threading.Event]]()

    def is_contended(self) -> bool:
        """Return whether a consumer is waiting for a turn."""
        return bool(self._waiting)

    def take(self, consumer: object, stop: threading.Event) -> None:
        """Wait until the consumer has a turn, or `stop` is set."""
        granted = threading.Event()
        with self._mutex:
            self._waiting.append((consumer, granted))
            self._pass_on()
        while not granted.wait(TURN_S):
            with self._mutex:
                self._pass_on()
                if stop.is_set() and not granted.is_set():
                    self._waiting.remove((consumer, granted))
                    return

    def give_back(self, consumer: object) -> None:
        """End the consumer's turn, if it has one."""
        with self._mutex:
            if self._ends.pop(consumer, None) is not None:
                self._pass_on()

    def _pass_on(self) -> None:
        now = clock.monotonic()
        self._ends = {consumer: end for consumer, end in self._ends.items() if end > now}
        while self._waiting and len(self._ends) < TURNS:
            consumer, granted = self._waiting.popleft()
            self._ends[consumer] = now + TURN_S
            granted.set()


turns: Final = BatchTurns()
