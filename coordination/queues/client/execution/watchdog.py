"""Enforces `timeout` on handlers that run in threads. A thread cannot be killed, only abandoned."""

import math
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from traceback import walk_stack
from types import TracebackType
from typing import Any

from coordination import runtime
from coordination.connections.thread_pools import bind_worker
from coordination.exceptions import HandlerTimeout
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution.attempt_runner import AttemptRunner
from coordination.queues.client.handlers import BOOKKEEPING_S
from coordination.runtime import clock
from coordination.runtime.shutdown import background_thread

OnTimeout = Callable[[threading.Thread, HandlerAttempt, HandlerTimeout], None]


@dataclass(slots=True)
class _TimedAttempt:
    due: float
    thread: threading.Thread
    greenlet: Any
    """Under gevent, the greenlet behind `thread`."""


class HandlerWatchdog:
    """Takes an attempt away from its thread once the handler has run for its `timeout_s`."""

    def __init__(self, on_timeout: OnTimeout) -> None:
        self._on_timeout = on_timeout
        self._mutex = runtime.mutex()
        self._running: dict[HandlerAttempt, _TimedAttempt] = {}
        self._stop = threading.Event()
        self._wakeup = threading.Event()
        self._wakes_at = math.inf

    @contextmanager
    def running(self) -> Iterator[None]:
        """Report each overdue attempt in a thread, during the block."""
        run = bind_worker(self._run)  # the threads that it starts inherit its context
        with background_thread(run, name="concord-timeouts", stop=self._stop):
            try:
                yield
            finally:
                self._stop.set()
                self._wakeup.set()

    def begin(self, attempt: HandlerAttempt) -> None:
        """Start timing an attempt of the current thread."""
        attempt.use_timer(partial(self._restart, attempt))
        greenlet = sys.modules["gevent"].getcurrent() if runtime.uses_greenlets() else None
        timed = _TimedAttempt(math.inf, threading.current_thread(), greenlet)
        with self._mutex:
            self._running[attempt] = timed
        self._restart(attempt, BOOKKEEPING_S)

    def end(self, attempt: HandlerAttempt) -> bool:
        """Stop timing an attempt. Return False if it has timed out, and so belongs to another."""
        attempt.use_timer(None)  # a reference cycle, which would keep the body in memory
        with self._mutex:
            return self._running.pop(attempt, None) is not None

    def _run(self) -> None:
        while not self._stop.is_set():
            self._wakeup.wait(self._expire())
            self._wakeup.clear()

    def _restart(self, attempt: HandlerAttempt, extra_s: float) -> None:
        if attempt.timeout_s is None:
            return
        due = clock.monotonic() + attempt.timeout_s + extra_s
        with self._mutex:
            if attempt in self._running:
                self._running[attempt].due = due
            if due < self._wakes_at:
                self._wakes_at = due
                self._wakeup.set()

    def _expire(self) -> float | None:
        """Report the overdue attempts, and return the seconds until another can be overdue."""
        now = clock.monotonic()
        # Under the mutex, so that a thread cannot exit before its replacement exists.
        with self._mutex:
            # A time that is still ahead stays, or each short attempt would wake this thread.
            if self._wakes_at <= now:
                self._wakes_at = math.inf
            for attempt, timed in list(self._running.items()):
                if timed.due > now:
                    self._wakes_at = min(self._wakes_at, timed.due)
                    continue
                del self._running[attempt]
                error = timeout_error(attempt)
                error.__traceback__ = _stack_of(timed)
                attempt.time_out(error)
                self._on_timeout(timed.thread, attempt, error)
            return None if self._wakes_at == math.inf else self._wakes_at - now


def timeout_error(attempt: HandlerAttempt) -> HandlerTimeout:
    """Return the error of an attempt that took too long."""
    return HandlerTimeout(
        f"The handler was still running after its timeout of {attempt.timeout_s:g} s.",
        name=attempt.delivery.queue.name,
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
