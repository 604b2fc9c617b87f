"""Keeps a suspect apart from the other messages of all consumers in this process.

A suspect is a message whose last lease expired, so it may crash the process again. A crash costs
every message that the process holds an attempt, and makes it a suspect too. Two rules limit that:

- A suspect starts once the other messages are settled, and nothing is reserved until it ends.
  Neither wait applies to a handler that has run for `ALONE_S`, so none of them is long.
- The process never holds a *fragile* message, which is another suspect or one on its last attempt,
  while a suspect runs. One of the two is postponed instead, which costs no attempt.

Suspects together therefore cost a healthy message one attempt at most, and never its last.
"""

import threading
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from coordination import runtime
from coordination.queues.client.delivery import Delivery
from coordination.queues.core.retry_rules import is_last_attempt
from coordination.queues.core.types import Declaration
from coordination.runtime import clock

ALONE_S: Final = 1.0


class _Batch(NamedTuple):
    consumer: object
    declared: Declaration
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
        self._closed_until = 0.0
        self.suspect: Delivery | None = None
        """The suspect that is running or about to."""

    def begin_reserve(self, consumer: object) -> None:
        """Wait while a suspect is alone. The consumer must then reserve, and call `end_reserve`."""
        with self._mutex:
            while (left_s := self._closed_until - clock.monotonic()) > 0:
                self._changed.wait(left_s)
            self._reserving.add(consumer)

    def end_reserve(
        self, consumer: object, declared: Declaration, deliveries: Iterable[Delivery] = ()
    ) -> None:
        """Record the messages that the consumer has reserved."""
        batch = _Batch(consumer, declared, clock.monotonic())
        with self._mutex:
            self._reserving.discard(consumer)
            self._held |= dict.fromkeys(deliveries, batch)
            self._changed.notify_all()

    def remove(self, deliveries: Sequence[Delivery]) -> None:
        """Record that the process no longer holds these messages."""
        with self._mutex:
            for each in deliveries:
                self._held.pop(each, None)
            if self.suspect is not None:
                if self.suspect not in self._held:
                    self.suspect, self._closed_until = None, 0.0
                self._changed.notify_all()

    def leave(self, consumer: object) -> None:
        """Drop whatever is left of a consumer that has ended."""
        with self._mutex:
            self._reserving.discard(consumer)
            left = [each for each, batch in self._held.items() if batch.consumer is consumer]
        self.remove(left)

    def isolate(self, suspect: Delivery) -> bool:
        """Wait briefly until `suspect` is alone. Return False if it must be postponed instead."""
        with self._mutex:
            started = clock.monotonic()
            if self.suspect is not None or self._has_fragile(suspect, before=started - ALONE_S):
                return False
            self.suspect, self._closed_until = suspect, started + 3 * ALONE_S
            while (left_s := self._busy_until(suspect, started) - clock.monotonic()) > 0:
                self._changed.wait(left_s)
            self._closed_until = clock.monotonic() + ALONE_S
            self._changed.notify_all()
            return not self._has_fragile(suspect, before=self._closed_until)

    def _busy_until(self, suspect: Delivery, started: float) -> float:
        others = (batch.reserved_at for each, batch in self._held.items() if each is not suspect)
        newest = max(others, default=-ALONE_S)
        return min(max(newest, started) if self._reserving else newest, started + ALONE_S) + ALONE_S

    def _has_fragile(self, suspect: Delivery, *, before: float) -> bool:
        return any(
            each.suspect or is_last_attempt(batch.declared, each.attempts)
            for each, batch in self._held.items()
            if each is not suspect and batch.reserved_at < before
        )


gate: Final = SuspectGate()
