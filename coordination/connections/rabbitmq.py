"""Exchanges with one RabbitMQ store, each within a deadline and never sent twice.

One thread a process and store owns the connections, their heartbeats and everything that is sent
and received; other threads hand it what they want and wait. What publishes has a connection of its
own: a server short of memory stops reading from those that publish, and the acks that would relieve
it must not be behind that.

A queue that is down ends the connection by which it is asked for messages, and holds up what is
published to others behind it. So one that left a call without an answer is asked next by
connections of its own, until it answers.
"""

from __future__ import annotations

import atexit
import contextlib
import logging
import os
import select
import threading
import weakref
from collections import deque
from collections.abc import Callable, Mapping
from enum import Enum
from functools import partial
from typing import Any, NamedTuple, TypeVar

from coordination import clock, runtime
from coordination.connections.rabbitmq_address import address_of
from coordination.connections.rabbitmq_answers import Answer, Call, Steps
from coordination.connections.rabbitmq_channel import Arrived, Channel, Envelope, Verdict
from coordination.connections.rabbitmq_errors import (
    ACCESS_REFUSED,
    NOT_FOUND,
    PRECONDITION_FAILED,
    RabbitMQLost,
    RabbitMQRefused,
)
from coordination.connections.rabbitmq_wire import Wire
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable

__all__ = [
    "ACCESS_REFUSED",
    "NOT_FOUND",
    "PRECONDITION_FAILED",
    "Answer",
    "Arrived",
    "Channel",
    "Envelope",
    "Line",
    "RabbitMQLost",
    "RabbitMQRefused",
    "RabbitMQStore",
    "Role",
    "Steps",
    "Verdict",
    "Wire",
]

logger = logging.getLogger(__name__)

CONNECT_MS = 1_000
DEADLINE_MS = 5_000
TICK_S = 1.0
END_S = 0.5
"""How long the end of the process may wait until what was handed over is sent."""

T = TypeVar("T")


class Role(Enum):
    """Which of the connections."""

    PUBLISH = "publish"
    CONSUME = "consume"


class Line(NamedTuple):
    """One connection: for all queues that answer, or for one that did not."""

    role: Role
    queue: str | None = None


class RabbitMQStore:
    """One configured RabbitMQ, shared by all threads of the process and safe after a fork."""

    def __init__(
        self, alias: str, location: str, *, options: Mapping[str, object] | None = None
    ) -> None:
        """Describe the store; nothing is opened before the first exchange.

        Args:
            alias: the store's name in COORDINATION, for errors.
            location: an ``amqp://`` or ``amqps://`` URL; its path is the virtual host.
            options: ``connect_ms`` and ``deadline_ms``, the limits of a call that names none.
        """
        limits: Mapping[str, Any] = options or {}
        self.alias = alias
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        try:
            self._address = address_of(location)
        except ValueError as error:
            raise InvalidArgument(f"RabbitMQ store {alias!r}: {error}", store=alias) from None
        connect_ms = limits.get("connect_ms") or self._address.connect_ms or CONNECT_MS
        self._connect_s: float = connect_ms / 1000
        self._start_afresh()
        _stores.add(self)
        runtime.register(reset=self._forked, pause=self.close)

    def _start_afresh(self) -> None:
        self._mutex = threading.Lock()
        self._thread: threading.Thread | None = None
        self._bell: tuple[int, int] | None = None
        self._handed: deque[tuple[Line, Call[Any]] | Callable[[], None]] = deque()
        self._wires: dict[Line, Wire] = {}
        self._unanswered: set[Line] = set()
        self._timers: dict[object, tuple[float, Callable[[], None]]] = {}
        self._closing = False

    def run(
        self,
        steps: Callable[[Wire], Steps[T]],
        *,
        role: Role,
        queue: str | None = None,
        changes: bool = True,
        deadline_ms: int | None = None,
    ) -> T:
        """Make an exchange in the thread of the connections; returns what it returns.

        Args:
            steps: makes it, of the connection; it must not wait for anything but replies.
            role: which connection.
            queue: the one that may be to blame when no answer comes.
            changes: whether it may have done something when its end is not heard of.
            deadline_ms: how long it may take; the store's by default.

        Raises:
            StoreUnavailable: it did not begin, or changes nothing; not applied.
            OutcomeUnknown: it began, and its end was not heard of in time.
            RabbitMQRefused: the server closed the channel; and whatever `steps` raises.
        """
        runtime.check_fork()
        patience_s = (self.deadline_ms if deadline_ms is None else deadline_ms) / 1000
        call, own = Call(steps), Line(role, queue)
        line = own if own in self._unanswered else Line(role)
        wire = self._wires.get(line)
        received = -1 if wire is None else wire.received
        self._hand((line, call))
        # A queue that is down ends the connection of who takes from it, and is silent to others.
        blamed = role is Role.CONSUME
        try:
            error = call.future.exception(patience_s)
        except TimeoutError:
            if call.abandon():
                self._suspect(line, wire, received)
            error = RabbitMQLost("no answer came")
            # A server that is up tells who takes something, if not of the queue.
            blamed = role is Role.PUBLISH or wire is None or wire.received != received
        if isinstance(error, RabbitMQLost):
            reason = str(error)
            if line.queue is not None:
                reason += "; it is down, or the whole server is"
            elif call.begun and queue is not None and blamed:
                self._unanswered.add(own)
            raise self._lost(reason, queue, begun=call.begun and changes) from error
        self._unanswered.discard(own)
        if error is not None:
            raise error
        return call.future.result()

    def blocked(self) -> bool:
        """Whether the server has put off its publishers."""
        runtime.check_fork()
        present = list(self._wires.items())
        return any(wire.blocked for line, wire in present if line.role is Role.PUBLISH)

    def later(self, key: object, at: float, action: Callable[[], None]) -> None:
        """Call `action` in the thread of the connections at a monotonic time, once."""
        runtime.check_fork()
        with self._mutex:
            self._timers[key] = (at, action)
            self._ring()

    def tell(self, action: Callable[[], None]) -> None:
        """Have something sent, without waiting for it; not at all when there is no connection."""
        runtime.check_fork()
        if self._wires:
            self._hand(action)

    def close(self) -> None:
        """Send what was handed over and close the connections; the store stays usable."""
        runtime.check_fork()
        with self._mutex:
            thread, self._closing = self._thread, True
            self._ring()
        if thread is not None and thread is not threading.current_thread():
            thread.join(END_S)

    @property
    def address(self) -> str:
        """Where it is, without user and password."""
        return self._address.shown

    def __repr__(self) -> str:
        return f"<RabbitMQStore {self.alias} at {self.address}>"

    def _lost(
        self, reason: str, queue: str | None, *, begun: bool
    ) -> OutcomeUnknown | StoreUnavailable:
        where = f"RabbitMQ store {self.alias!r} at {self.address}"
        if queue is not None:
            where = f"Queue {queue!r} in {where}"
        if begun:
            return OutcomeUnknown(
                f"{where}: the outcome is unknown: {reason}.",
                name=queue,
                store=self.alias,
                reason=reason,
            )
        return StoreUnavailable(f"{where}: {reason}.", name=queue, store=self.alias, reason=reason)

    def _hand(self, what: tuple[Line, Call[Any]] | Callable[[], None]) -> None:
        with self._mutex:
            if self._thread is None:
                self._closing = False
                if self._bell is None:  # it is left over when no thread could be started
                    self._bell = os.pipe()
                    for end in self._bell:
                        os.set_blocking(end, False)
                self._thread = runtime.start_thread(self._work, "concord-rabbitmq")
            if not self._handed:
                self._ring()
            self._handed.append(what)

    def _ring(self) -> None:
        """Wake the thread; with the mutex, so that its pipe is not closed meanwhile."""
        if self._bell is not None:
            # A pipe that is full has rung already.
            with contextlib.suppress(BlockingIOError):
                os.write(self._bell[1], b"!")

    def _suspect(self, line: Line, wire: Wire | None, received: int) -> None:
        """Give up a connection that publishes and said nothing for a whole deadline.

        One that consumes is left to its heartbeats: with it the messages in hand would be lost.
        """
        if line.role is not Role.PUBLISH or wire is None or wire.received != received:
            return

        def cut() -> None:
            if self._wires.get(line) is wire:
                self._drop(line, RabbitMQLost("the server was silent"))

        self._hand(cut)

    # In the thread of the connections.

    def _work(self) -> None:
        bell = self._bell
        assert bell is not None
        beat_at = 0.0
        while True:
            try:
                self._listen(bell[0])
            except Exception as error:
                # No other thread would be started, so every later call would time out.
                logger.exception("Polling RabbitMQ's connections failed; reconnecting.")
                for line in list(self._wires):
                    self._guarded(partial(self._drop, line, RabbitMQLost(repr(error))))
                threading.Event().wait(TICK_S)
            self._begin_handed()
            now = clock.monotonic()
            for key, (at, action) in list(self._timers.items()):
                if at <= now:
                    del self._timers[key]
                    self._guarded(action)
            if now >= beat_at:
                beat_at = now + TICK_S
                self._each_wire(Wire.beat)
                self._drop_idle()
            self._each_wire(Wire.flush)
            with self._mutex:
                if self._closing and not self._handed:
                    self._thread = self._bell = None
                    break
        for line in list(self._wires):
            self._drop(line, RabbitMQLost("the store was closed"))
        for end in bell:
            os.close(end)

    def _listen(self, bell: int) -> None:
        """Wait for something to do, and take what has come."""
        poll = select.poll()
        poll.register(bell, select.POLLIN)
        for wire in self._wires.values():
            poll.register(wire.number, select.POLLIN | (wire.waits_to_write and select.POLLOUT))
        ends = [at for at, _ in list(self._timers.values())]
        until = min(ends, default=clock.monotonic() + TICK_S)
        wait_s = max(0.0, min(TICK_S, until - clock.monotonic()))
        ready = dict(poll.poll(wait_s * 1000))
        if bell in ready:
            with contextlib.suppress(BlockingIOError):
                os.read(bell, 4096)
        readable = {number for number, what in ready.items() if what & ~select.POLLOUT}
        self._each_wire(lambda wire: wire.receive() if wire.number in readable else None)

    def _begin_handed(self) -> None:
        failed: RabbitMQLost | None = None
        while True:
            with self._mutex:
                if not self._handed:
                    return
                handed = self._handed.popleft()
            if callable(handed):
                self._guarded(handed)
                continue
            line, call = handed
            try:
                if failed is not None and line not in self._wires:
                    raise failed
                call.begin(self._wire(line))
            except RabbitMQLost as error:
                # Those who asked together are told together: each attempt takes its time.
                failed = error
                call.fail(error)
            except Exception as error:
                logger.exception("the thread of RabbitMQ's connections goes on")
                call.fail(error)

    def _wire(self, line: Line) -> Wire:
        if line not in self._wires:
            self._wires[line] = Wire(self._address, connect_s=self._connect_s)
        return self._wires[line]

    def _each_wire(self, action: Callable[[Wire], None]) -> None:
        for line, wire in list(self._wires.items()):
            try:
                action(wire)
            except RabbitMQLost as error:
                self._drop(line, error)
            except Exception as error:
                logger.exception("a connection to RabbitMQ is given up")
                self._drop(line, RabbitMQLost(f"{type(error).__name__}: {error}"))

    def _drop(self, line: Line, error: RabbitMQLost) -> None:
        wire = self._wires.pop(line, None)
        if wire is not None:
            logger.info("%r: %s", self, error)
            wire.close(error)

    def _drop_idle(self) -> None:
        for line, wire in list(self._wires.items()):
            if line.queue is not None and wire.idle:
                self._drop(line, RabbitMQLost("it is not needed any more"))

    def _guarded(self, action: Callable[[], None]) -> None:
        try:
            action()
        except Exception:
            logger.exception("the thread of RabbitMQ's connections goes on")

    def _forked(self) -> None:
        wires, bell = list(self._wires.values()), self._bell
        self._start_afresh()
        for wire in wires:
            wire.abandon()
        for end in bell or ():
            with contextlib.suppress(OSError):
                os.close(end)


_stores: weakref.WeakSet[RabbitMQStore] = weakref.WeakSet()


def _close_all() -> None:
    for store in list(_stores):
        store.close()


atexit.register(_close_all)
