"""Concord's background threads, which are greenlets once gevent has patched `threading`."""

import logging
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from coordination.runtime import clock, hooks

logger = logging.getLogger(__name__)

PAUSE_TIMEOUT_S = 3.0
"""How long `paused()` waits for background threads to end. Idle ones end within a second."""


class _InheritedThread(BaseException):
    """Raised in a forked child to end a background greenlet that it inherited from the parent."""


class _BackgroundThreads:
    """The background threads of this process."""

    def __init__(self) -> None:
        self.pausing = False
        self.keeps_sessions = False
        self.joined: weakref.WeakSet[threading.Thread] = weakref.WeakSet()
        self.greenlets: dict[threading.Thread, Any] = {}
        self.inherited: set[Any] = set()
        """The parent's background greenlets that have not ended yet in this forked child."""
        self.local = threading.local()

    def reset_after_fork(self) -> None:
        # Unlike threads, greenlets survive a fork, and would go on with the parent's sessions.
        for greenlet in self.greenlets.values():
            if greenlet is not sys.modules["gevent"].getcurrent():
                self.inherited.add(greenlet)
                greenlet.parent.loop.run_callback(self._end_inherited, greenlet)
        self.pausing = self.keeps_sessions = False
        self.joined, self.greenlets = weakref.WeakSet(), {}

    def _end_inherited(self, greenlet: Any) -> None:
        self.inherited.discard(greenlet)
        if not greenlet.dead:
            greenlet.throw(_InheritedThread)

    def reset_after_patch(self) -> None:
        self.local = threading.local()


_threads = _BackgroundThreads()
_greenlet_numbers = count(1)
hooks.register(after_fork=_threads.reset_after_fork, after_patch=_threads.reset_after_patch)


def uses_greenlets() -> bool:
    """Return whether gevent has patched `threading`."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def thread_id() -> str:
    """Return an id of the current thread or greenlet that is unique within the process.

    Raises:
        ImproperlyConfigured: the caller is a greenlet, and gevent has patched only some modules.
    """
    if "gevent.monkey" not in sys.modules:
        return str(threading.get_native_id())
    if not uses_greenlets():
        _check_not_partly_patched()
        return str(threading.get_native_id())
    # Not `get_ident`: it is an address, which the next greenlet reuses.
    local = _threads.local
    if not hasattr(local, "id"):
        local.id = f"g{next(_greenlet_numbers)}"
    return str(local.id)


def _check_not_partly_patched() -> None:
    gevent = sys.modules["gevent"]
    in_greenlet = isinstance(gevent.getcurrent(), gevent.Greenlet)
    if in_greenlet and gevent.monkey.is_module_patched("socket"):
        raise ImproperlyConfigured(
            "gevent has patched `socket` but not `threading`, so a greenlet that waits for a lock "
            "would block the greenlet that holds it. Call gevent.monkey.patch_all() without "
            "thread=False."
        )


def start_thread(
    target: Callable[[], object], name: str, *, joined: bool = True
) -> threading.Thread:
    """Start a daemon thread, and return it.

    Concord stops its threads with `paused()` before gevent patches the process or uWSGI forks. With
    `joined=False`, `paused()` does not wait for this thread to end.

    Raises ImproperlyConfigured if uWSGI runs with threads disabled.
    """
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        raise ImproperlyConfigured(
            f"Concord needs a background thread ({name}), but uWSGI runs with threads disabled, "
            "so the thread would stop between requests. Set `enable-threads = true` in uWSGI's "
            "configuration."
        )
    thread = threading.Thread(target=_run, args=(target,), name=name, daemon=True)
    try:
        thread.start()
    except KeyError as error:
        # If a signal handler raises once the thread runs, Python's own clean-up fails.
        raise error.__context__ or error from None
    if joined:
        _threads.joined.add(thread)
    return thread


def _run(target: Callable[[], object]) -> None:
    if not uses_greenlets():
        target()
        return
    thread, greenlets = threading.current_thread(), _threads.greenlets
    greenlets[thread] = sys.modules["gevent"].getcurrent()
    try:
        target()
    except _InheritedThread:
        # The fork removed it from this table, where `Thread` expects to find it when it ends.
        threading._active[threading.get_ident()] = thread  # type: ignore[attr-defined]
    finally:
        del greenlets[thread]


def pausing() -> bool:
    """Return whether background threads must end now instead of waiting for more work."""
    # A greenlet that was woken just before a fork runs in the child before it can be ended there.
    # It must not go on, because the child has replaced the state and the locks that it uses.
    if _threads.inherited and sys.modules["gevent"].getcurrent() in _threads.inherited:
        raise _InheritedThread
    return _threads.pausing


def keeps_sessions() -> bool:
    """Return whether ZooKeeper sessions must stay open while background threads are stopped.

    They must if uWSGI's master forks while it holds a lock or is a member of a hash ring. Closing a
    session could release the lock or end the membership.
    """
    return _threads.keeps_sessions


@contextmanager
def paused(*, keep_sessions: bool) -> Iterator[None]:
    """Stop Concord's background threads for the duration of the block, such as a fork.

    Threads that are still needed restart afterwards. With `keep_sessions`, ZooKeeper sessions stay
    open.
    """
    hooks.check_fork()
    _threads.pausing, _threads.keeps_sessions = True, keep_sessions
    try:
        hooks.run("pause")
        until = clock.monotonic() + PAUSE_TIMEOUT_S
        for thread in list(_threads.joined):
            thread.join(max(0.0, until - clock.monotonic()))
            if thread.is_alive():
                logger.warning(
                    "The thread %s is still in use and was not paused. Concord pauses its "
                    "background threads, for example before a fork, but this one did not stop in "
                    "time.",
                    thread.name,
                )
        _threads.joined.clear()
        yield
    finally:
        _threads.pausing = _threads.keeps_sessions = False
        hooks.run("resume")
