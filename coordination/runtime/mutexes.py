"""Thread locks that a `with` statement releases even if a signal handler raises.

Python runs signal handlers between a built-in `__enter__` and the start of the block. If one
raises there, as Celery's soft time limit does, the lock stays held and later calls hang.
"""

import threading
from typing import Any, cast


def mutex() -> threading.Lock:
    """Return a replacement for `threading.Lock()`."""
    return cast("threading.Lock", _GuardedLock(threading.Lock()))


def reentrant_mutex() -> threading.RLock:
    """Return a replacement for `threading.RLock()`."""
    return cast("threading.RLock", _GuardedLock(threading.RLock()))


def acquire_within(lock: Any, seconds: float) -> bool:
    """Like `lock.acquire(timeout=seconds)`, but a signal handler that raises cannot leak the lock.

    Call no other function between this one and the `try` whose `finally` releases the lock.
    """
    acquired: list[bool] = []
    try:
        # `extend` stores the result in C, where an assignment would come after the handler.
        acquired.extend(map(lock.acquire, (True,), (seconds,), strict=True))
    except BaseException:
        if acquired == [True]:
            lock.release()
        raise
    return acquired[0]


class _GuardedLock:
    """Wraps a lock with an `__enter__` in Python, after whose return no signal handler runs."""

    # `__exit__` is the lock's own: a handler can run on entry to a Python function.
    __slots__ = ("__exit__", "_lock", "acquire", "release")

    def __init__(self, lock: Any) -> None:
        self._lock, self.acquire, self.release = lock, lock.acquire, lock.release
        self.__exit__ = lock.__exit__

    def __enter__(self) -> bool:
        return acquire_within(self._lock, -1)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._lock, name)
