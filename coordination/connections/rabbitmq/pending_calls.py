"""Runs RabbitMQ operations on the I/O thread, pausing each one until its reply arrives.

An operation (a call) is a generator that yields each `AmqpReply` that it waits for, so waiting
never blocks the thread.
"""

from __future__ import annotations

import queue
from collections.abc import Callable, Generator
from typing import Any

from coordination import runtime

ReplyCallback = Callable[[Any, Exception | None], None]


class AmqpReply:
    """A future for one reply. It has one callback, and is used only in the I/O thread."""

    __slots__ = ("_callback", "_error", "_is_done", "_value")

    def __init__(self) -> None:
        self._callback: ReplyCallback | None = None
        self._is_done = False
        self._value: Any = None
        self._error: Exception | None = None

    def resolve(self, value: Any = None, error: Exception | None = None) -> None:
        """Complete this future with `value` or `error`. Later calls do nothing."""
        if self._is_done:
            return
        self._is_done, self._value, self._error = True, value, error
        if self._callback is not None:
            self._callback(value, error)

    def then(self, callback: ReplyCallback) -> None:
        """Call `callback` with the reply, at once if it has already arrived."""
        if self._is_done:
            callback(self._value, self._error)
        else:
            self._callback = callback


type Steps[T] = Generator[AmqpReply, Any, T]


class RabbitMQCall[T]:
    """A sequence of AMQP requests that a caller has submitted to the I/O thread.

    It starts at most once, and never after the caller has stopped waiting.
    """

    def __init__(self, steps: Callable[[Any], Steps[T]]) -> None:
        # Not a Future, whose lock a raising signal handler can leave held against the I/O thread.
        self._outcomes: queue.SimpleQueue[tuple[Any, Exception | None]] = queue.SimpleQueue()
        self._make_steps = steps
        self._steps: Steps[T] | None = None
        self._mutex = runtime.mutex()
        self._abandoned = False
        self.started = False
        """Whether any request of the call may have been sent."""

    def begin(self, connection: object) -> None:
        """Start the call on `connection`, unless the caller has already stopped waiting.

        The call's generator of AMQP requests runs until it has to wait for its first reply.
        """
        with self._mutex:
            if self._abandoned:
                return
            self.started = True
        self._steps = self._make_steps(connection)
        self._resume(None, None)

    def wait(
        self, submit: Callable[[], None], timeout_s: float
    ) -> tuple[T, Exception | None] | None:
        """Submit the call, and return its result and error, or None after the timeout."""
        try:
            submit()
            return self._outcomes.get(timeout=timeout_s)
        except queue.Empty:
            return None
        finally:
            with self._mutex:
                self._abandoned = True

    def fail(self, error: Exception) -> None:
        """Pass `error` to the thread that waits for this call, unless the call has finished."""
        self._outcomes.put((None, error))

    def _resume(self, value: Any, error: Exception | None) -> None:
        assert self._steps is not None
        try:
            reply = self._steps.send(value) if error is None else self._steps.throw(error)
        except StopIteration as stop:
            self._outcomes.put((stop.value, None))
        except Exception as failure:  # noqa: BLE001 - raised in the caller
            self.fail(failure)
        else:
            reply.then(self._resume)
