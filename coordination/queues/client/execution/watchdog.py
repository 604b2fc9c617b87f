"""Enforces `timeout` on handlers that run in threads. A thread cannot be killed, only abandoned."""

import sys
import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from traceback import walk_stack
from types import TracebackType
from typing import Any

from coordination import runtime
from coordination.exceptions import HandlerTimeout
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.delivery import Delivery
from coordination.queues.client.execution.attempt_runner import AttemptRunner
from coordination.queues.client.handlers import BOOKKEEPING_S
from coordination.runtime import clock

OnTimeout = Callable[[threading.Thread, HandlerAttempt, HandlerTimeout], None]


@dataclass(slots=True)
class _TimedAttempt:
    due: float
    thread: threading.Thread
    greenlet: Any
    """Under gevent, the greenlet behind `thread`."""


class HandlerWatchdog:
    """Takes an attempt away from its thread once the handler has run for `timeout_s`."""

    def __init__(self, timeout_s: float, on_timeout: OnTimeout) -> None:
        self.stop = threading.Event()
        self._timeout_s, self._on_timeout = timeout_s, on_timeout
        self._mutex = runtime.mutex()
        self._running: dict[HandlerAttempt, _TimedAttempt] = {}

    def begin(self, attempt: HandlerAttempt) -> None:
        """Start timing an attempt of the current thread."""
        attempt.use_timer(partial(self._restart, attempt))
        greenlet = sys.modules["gevent"].getcurrent() if runtime.uses_greenlets() else None
        timed = _TimedAttempt(self._due(BOOKKEEPING_S), threading.current_thread(), greenlet)
        with self._mutex:
            self._running[attempt] = timed

    def end(self, attempt: HandlerAttempt) -> bool:
        """Stop timing an attempt. Return False if it has timed out, and so belongs to another."""
        attempt.use_timer(None)  # a reference cycle, which would keep the body in memory
        with self._mutex:
            return self._running.pop(attempt, None) is not None

    def run(self) -> None:
        """Report each overdue attempt until `stop` is set."""
        while not self.stop.wait(self._expire()):
            pass

    def _restart(self, attempt: HandlerAttempt, extra_s: float) -> None:
        with self._mutex:
            if attempt in self._running:
                self._running[attempt].due = self._due(extra_s)

    def _due(self, extra_s: float) -> float:
        return clock.monotonic() + self._timeout_s + extra_s

    def _expire(self) -> float:
        """Report the overdue attempts, and return the seconds until another can be overdue."""
        now, pause_s = clock.monotonic(), self._timeout_s
        # Under the mutex, so that a thread cannot exit before its replacement exists.
        with self._mutex:
            for attempt, timed in list(self._running.items()):
                if timed.due > now:
                    pause_s = min(pause_s, timed.due - now)
                    continue
                del self._running[attempt]
                error = timeout_error(attempt.delivery, self._timeout_s)
                error.__traceback__ = _stack_of(timed)
                attempt.time_out()
                self._on_timeout(timed.thread, attempt, error)
        return pause_s


def timeout_error(delivery: Delivery, timeout_s: float) -> HandlerTimeout:
    """Return the error of an attempt that took too long."""
    return HandlerTimeout(
        f"The handler was still running after its timeout of {timeout_s:g} s.",
        name=delivery.queue.name,
    )


def _stack_of(timed: _TimedAttempt) -> TracebackType | None:
    """Return the frames in which an attempt is now."""
    if timed.greenlet is None:
        innermost = sys._current_frames().get(timed.thread.ident or 0)
    else:
        innermost = timed.greenlet.gr_frame
    stack = None
    for frame, line in walk_stack(innermost):
        stack = TracebackType(stack, frame, frame.f_lasti, line or 0)
        if frame.f_code is AttemptRunner.run.__code__:
            break
    return stack
