"""Acquiring and releasing an uncontended lock in one process. An agent loads this module."""

import secrets
import threading
from collections.abc import Callable

from django.db import connections

from bench.harness.chunks import Case, CaseFailed, Chunk
from bench.harness.threaded_case import ThreadedCase
from bench.locks.groups import groups
from bench.locks.implementation import Hold, LockImplementation

SETTLED_S = 0.05
TIMEOUT_S = 10


class UncontendedLock:
    """Acquires and releases in one thread, after checking that the lock excludes others."""

    def __init__(self, implementation: LockImplementation) -> None:
        self.name = implementation.name
        self.chunk_s = implementation.chunk_s
        self._implementation = implementation
        self._crew: ThreadedCase | None = None

    def run(self, seconds: float) -> Chunk:
        return self._ready().run(seconds)

    def repeat(self, operations: int) -> int:
        return self._ready().repeat(operations)

    def _ready(self) -> ThreadedCase:
        if self._crew is None:
            require_exclusion(self._implementation)
            hold = self._implementation.make()
            self._crew = ThreadedCase(self.name, lambda *_: _pair(hold), chunk_s=self.chunk_s)
        return self._crew


def cases(group: str) -> list[Case]:
    """Return the cases of one group of implementations."""
    return [UncontendedLock(implementation) for implementation in groups()[group]]


def require_exclusion(implementation: LockImplementation) -> None:
    """Raise CaseFailed unless a second thread acquires the lock only after the first releases
    it.
    """
    name = f"bench:{secrets.token_hex(6)}"
    inside = threading.Event()
    with implementation.make()(name):
        second = threading.Thread(target=_enter, args=(implementation, name, inside), daemon=True)
        second.start()
        if inside.wait(SETTLED_S):
            raise CaseFailed("two threads held the lock at once")
    second.join(TIMEOUT_S)
    if not inside.is_set():
        raise CaseFailed("the waiter did not get the lock after its release")


def _enter(implementation: LockImplementation, name: str, inside: threading.Event) -> None:
    with implementation.make()(name):
        inside.set()
    connections.close_all()


def _pair(hold: Hold) -> Callable[[], None]:
    name = f"bench:{secrets.token_hex(6)}"

    def operation() -> None:
        with hold(name):
            pass

    return operation
