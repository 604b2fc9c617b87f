"""The callbacks that run around a fork and around gevent's monkey-patching."""

import logging
import os
import threading
import weakref
from collections.abc import Callable
from inspect import ismethod
from itertools import count
from types import MethodType
from typing import Literal

from coordination.runtime.mutexes import reentrant_mutex

logger = logging.getLogger(__name__)

Callback = Callable[[], object]
HookEvent = Literal[
    "before_fork",
    "after_fork_in_parent",
    "after_fork",
    "before_patch",
    "after_patch",
    "pause",
    "resume",
    "holds_leases",
]

_callbacks: dict[int, tuple[HookEvent, Callable[[], Callback | None]]] = {}
_keys = count()
_pid = os.getpid()
"""The id of the process for which the fork callbacks last ran, or that imported this module. If the
current pid differs, the process was forked.
"""
_reset_locks: dict[int, threading.RLock] = {}
"""The locks that serialize the reset after a fork. They are keyed by pid, because a lock inherited
from the parent may be held forever.
"""
_resetting_pid = 0


def register(  # noqa: PLR0913 - one keyword for each event
    *,
    reset: Callback | None = None,
    before_fork: Callback | None = None,
    after_fork_in_parent: Callback | None = None,
    after_fork: Callback | None = None,
    before_patch: Callback | None = None,
    after_patch: Callback | None = None,
    pause: Callback | None = None,
    resume: Callback | None = None,
    holds_leases: Callback | None = None,
) -> None:
    """Register callbacks to run around a fork and around gevent's monkey-patching.

    A bound method is referenced weakly, so registering it does not keep its object alive.

    Args:
        reset: shorthand for passing one callback as `after_fork` and `after_patch`.
        before_fork: runs in the parent. It does not run if C code other than uWSGI
            does the fork.
        after_fork_in_parent: undoes `before_fork`.
        after_fork: drops the parent's state in the child, without any I/O or waiting.
        before_patch: runs when gevent's `patch_all()` starts.
        after_patch: replaces the locks, queues and sockets that were created before
            gevent patched them.
        pause: makes background threads end. Runs before patching and before uWSGI
            forks.
        resume: restarts, after `pause`, the threads that are needed at once. Other
            threads restart when Concord next needs them.
        holds_leases: returns whether this process holds a lock or is a member of a
            hash ring (see `coordination.membership`).
    """
    check_fork()  # or a later check would reset state that the child created
    given: dict[HookEvent, Callback | None] = {
        "before_fork": before_fork,
        "after_fork_in_parent": after_fork_in_parent,
        "after_fork": after_fork or reset,
        "before_patch": before_patch,
        "after_patch": after_patch or reset,
        "pause": pause,
        "resume": resume,
        "holds_leases": holds_leases,
    }
    for event, callback in given.items():
        if callback is not None:
            _add(event, callback)


def _add(event: HookEvent, callback: Callback) -> None:
    key = next(_keys)
    remove = _callbacks.pop
    _callbacks[key] = event, weak_callback(callback, lambda _: remove(key, None))


def weak_callback(
    callback: Callback, on_freed: Callable[[object], object] | None = None
) -> Callable[[], Callback | None]:
    """Return a reference to `callback`, which is weak if `callback` is a bound method."""
    if not ismethod(callback):
        return lambda: callback
    # Not WeakMethod: it fails at exit if its own callback frees it.
    owner = weakref.ref(callback.__self__, on_freed)
    function = callback.__func__

    def bound() -> Callback | None:
        instance = owner()
        return None if instance is None else MethodType(function, instance)

    return bound


def run(event: HookEvent) -> list[object]:
    """Run the callbacks registered for `event`, in order, and return their results.

    A callback that raises is logged and contributes no result.
    """
    results = []
    for registered_for, reference in _callbacks.copy().values():
        if registered_for == event and (callback := reference()) is not None:
            try:
                results.append(callback())
            except Exception:
                logger.exception("The %s callback %r failed.", event, callback)
    return results


def check_fork() -> None:
    """Run the `after_fork` callbacks if this process was forked and they have not run yet.

    uWSGI forks without Python's hooks, so call this before using any per-process state.
    """
    if _pid != os.getpid():
        _reset_after_fork()


def _reset_after_fork() -> None:
    global _pid, _resetting_pid  # noqa: PLW0603 - the state of the process
    pid = os.getpid()
    with _reset_locks.setdefault(pid, reentrant_mutex()):
        if _resetting_pid == pid:  # another thread has done it, or a callback called check_fork
            return
        _resetting_pid = pid
        try:
            run("after_fork")
        finally:
            _pid = pid


def _before_fork() -> None:
    check_fork()
    run("before_fork")


os.register_at_fork(
    before=_before_fork,
    after_in_parent=lambda: run("after_fork_in_parent"),
    after_in_child=check_fork,
)
