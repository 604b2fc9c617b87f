"""Open connections of this process that nobody uses just now, to one server.

One inherited over a fork hands one process the replies of another, so a forked child drops
them before its first call.
"""

import weakref
from collections import deque
from contextlib import suppress
from typing import Any, ClassVar, Generic, Protocol, TypeVar

from coordination import clock, runtime

LATE_S = 10.0
"""How long an answer that nobody waits for may take before its connection is given up."""
SILENCE_S = 0.25
"""Of a server that lets a call wait so long in vain, no connection is trusted any more."""


class Wire(Protocol):
    """A connection."""

    def usable(self) -> bool:
        """Whether it is open and clean."""

    def close(self) -> None:
        """End it; harmless when it has ended."""


class Late(Protocol):
    """An exchange that nobody waits for."""

    at: float
    """When it was sent, monotonic seconds."""

    def advance(self) -> bool:
        """Take what has come; True once it is over, and its connection is given back."""

    def drop(self) -> None:
        """End the connection."""


AnyWire = TypeVar("AnyWire", bound=Wire)
AnyLate = TypeVar("AnyLate", bound=Late)


class Idle(Generic[AnyWire, AnyLate]):
    """The last used is taken first, so that the rest can go cold."""

    late_max: ClassVar[int]
    """Of more exchanges that nobody waits for, the oldest are given up."""

    def __init__(self) -> None:
        self._idle: deque[AnyWire] = deque()
        self._late: deque[AnyLate] = deque()
        # What nobody holds any more closes its connections instead of leaving them to chance.
        weakref.finalize(self, _close, self._idle).atexit = False
        runtime.register(after_fork=self.forget, after_patch=self._reset_after_patch)

    def _reset_after_patch(self) -> None:
        self.drop()  # their sockets would block every greenlet
        self.forget()

    def take_idle(self) -> AnyWire | None:
        """Return a usable one if there is any."""
        runtime.check_fork()
        if self._late:
            self._collect()
        while True:
            try:
                wire = self._idle.pop()
            except IndexError:
                return None
            if wire.usable():
                return wire
            wire.close()

    def let_finish(self, late: AnyLate) -> None:
        """Keep the connection of an exchange that nobody waits for until its answer has come."""
        self._late.append(late)

    def _collect(self) -> None:
        """See which of the late are answered; drop the oldest of many."""
        for _ in range(len(self._late)):
            try:
                late = self._late.popleft()
            except IndexError:
                return
            if late.advance():
                continue
            if len(self._late) >= self.late_max or late.at < clock.monotonic() - LATE_S:
                late.drop()
            else:
                self._late.append(late)

    def distrust(self, *, since: float) -> None:
        """A call got no answer since then, monotonic seconds: its server may have vanished.

        A machine without power closes no connection. Each of the idle ones would let one more call
        wait for its whole deadline, while the address may lead to another server by now.
        """
        if clock.monotonic() - since >= SILENCE_S:
            self.drop()

    def drop(self) -> None:
        """Close them, and those whose answer nobody waits for."""
        _close(self._idle)
        drop_late(self._late)

    def forget(self) -> None:
        """In a forked child: let go of the parent's connections without a word to the server."""
        raise NotImplementedError


def drop_late(late: "deque[Any]") -> None:
    """End the connections of exchanges that nobody waits for."""
    while late:
        with suppress(IndexError):
            late.popleft().drop()


def _close(idle: "deque[Any]") -> None:
    while True:
        try:
            idle.pop().close()
        except IndexError:
            return
