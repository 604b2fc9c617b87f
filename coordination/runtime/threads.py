"""Concord's background threads, which are greenlets once gevent has patched `threading`."""

import logging
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from coordination.runtime import clock, hooks
from coordination.runtime.mutexes import reentrant_mutex
from coordination.runtime.patches import python_patches

logger = logging.getLogger(__name__)

PAUSE_TIMEOUT_S = 3.0
"""How long `paused()` waits for background threads to end. Idle ones end within a second."""
RESTART_DELAY_S = 0.5
"""How long a `BackgroundThread` waits after an unexpected error."""


class _InheritedThread(BaseException):
    """Raised in a forked child to end a background greenlet that it inherited from the parent."""


class _ProcessThreads:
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


_threads = _ProcessThreads()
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
    target: Callable[[], object], name: str, *, joined: bool = True, daemon: bool | None = True
) -> threading.Thread:
    """Start a thread for one job, and return it. For recurring work, use `BackgroundThread`.

    Concord stops its threads with `paused()` before gevent patches the process or uWSGI forks. With
    `joined=False`, `paused()` does not wait for this thread to end. `daemon` is as in `Thread`.

    Raises ImproperlyConfigured if uWSGI runs with threads disabled.
    """
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        raise ImproperlyConfigured(
            f"Concord needs a background thread ({name}), but uWSGI runs with threads disabled, "
            "so the thread would stop between requests. Set `enable-threads = true` in uWSGI's "
            "configuration."
        )
    thread = threading.Thread(target=_run, args=(target,), name=name, daemon=daemon)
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
        python_patches.register_current_thread(thread)
    finally:
        del greenlets[thread]


class BackgroundThread:
    """A thread that starts on demand and ends when it is idle. At most one runs at a time.

    The owner records its work and then calls `start()`, or does both while it holds `mutex`.

    Attributes:
        current: the running thread, or None. Read it with `mutex` held.
        mutex: a reentrant lock, with which the owner may also guard its own state. A fork and
            gevent's patching replace it, so do not store it.
        changed: a condition on `mutex`, which a pause notifies. Always enter the mutex, never the
            condition: a signal handler that raises can leave a condition locked.
    """

    def __init__(
        self,
        name: str,
        run: hooks.Callback,
        *,
        has_work: hooks.Callback = lambda: False,
        is_optional: bool = False,
        joined: bool = True,
        daemon: bool | None = True,
    ) -> None:
        """Set the thread up without starting it. Only a running thread keeps its owner alive.

        Args:
            name: the thread's name.
            run: does the work, and returns when it is idle or `should_stop()` is true.
            has_work: returns whether `run` must be called again after it has returned or failed,
                or after a pause. It is called with `mutex` held, and must not take another lock.
            is_optional: whether `start()` does nothing during a pause or if no thread can start.
            joined: see `start_thread`.
            daemon: see `start_thread`.
        """
        self._name = name
        self._weak_run = hooks.weak_callback(run)
        self._weak_has_work = hooks.weak_callback(has_work)
        self._is_optional = is_optional
        self._joined = joined
        self._daemon = daemon
        self._reset_after_fork()
        hooks.register(
            after_fork=self._reset_after_fork,
            after_patch=self._reset_after_patch,
            pause=self._pause,
            resume=self._resume,
        )

    @property
    def is_running(self) -> bool:
        """Whether the thread has started and has not ended yet.

        If the thread is deciding whether to end, this waits for `mutex`, as `start()` does. After
        True, the thread therefore still finds the work that the caller had recorded.
        """
        if self.current is not None:
            return True
        if not self._may_continue or sys.is_finalizing():  # a stopped thread may hold the mutex
            return False
        with self.mutex:
            return self.current is not None

    def start(self) -> None:
        """Start the thread, unless it is running. After a failure, the next call tries again.

        Raises:
            RuntimeError: the process is exiting, or is at its limit of threads.
            ImproperlyConfigured: uWSGI runs with threads disabled.
        """
        if self.current is not None:
            return
        self._was_requested = True
        if not self._is_optional:
            self._start()
        elif not pausing():
            with suppress(RuntimeError, ImproperlyConfigured):
                self._start()

    def should_stop(self) -> bool:
        """Return whether `run`, which calls this, must return even though it has work."""
        return pausing() or threading.get_native_id() == self._replaced_id

    def join(self, seconds: float) -> None:
        """Wait up to `seconds` for the thread to end, unless the caller is that thread."""
        thread = self.current or self._last_idle
        if thread is not None and thread is not threading.current_thread():
            thread.join(max(0.0, seconds))

    def _reset_after_fork(self) -> None:
        self._reset()
        self._was_requested = False  # so that a child never resumes its parent's work
        self._replaced_id: int | None = None

    def _reset_after_patch(self) -> None:
        thread = self.current
        # Only a native thread that was too busy to pause must give way. One that started during the
        # patching is a greenlet, which shares its native id with all later greenlets.
        if thread is not None and thread.native_id != threading.get_native_id():
            self._replaced_id = thread.native_id
        self._reset()

    def _reset(self) -> None:
        # Reentrant, because a finalizer or a signal handler can call the owner at any point.
        self.mutex = reentrant_mutex()
        self.changed = threading.Condition(self.mutex)
        self.current: threading.Thread | None = None
        self._last_idle: threading.Thread | None = None
        self._may_continue = False
        """Whether `current` may be None only because the thread is looking for more work."""

    def _pause(self) -> None:
        with self.mutex:
            self.changed.notify_all()

    def _resume(self) -> None:
        with self.mutex:
            if self._is_needed():
                self.start()

    def _is_needed(self) -> bool:
        if pausing() or not self._was_requested:
            return False
        has_work = self._weak_has_work()
        return has_work is not None and bool(has_work())

    def _start(self) -> None:
        # A thread that Python has stopped may hold the mutex.
        if sys.is_finalizing():
            raise RuntimeError(f"Cannot start the thread {self._name}, because Python is exiting.")
        with self.mutex:
            run = self._weak_run()
            if self.current is None and run is not None:
                self.current = start_thread(
                    partial(self._serve, run), self._name, joined=self._joined, daemon=self._daemon
                )

    def _serve(self, run: hooks.Callback) -> None:
        thread = threading.current_thread()
        try:
            self._adopt(thread)
            while self.current is thread:
                self._run_logging_errors(run)
                self._end_if_idle(thread)
        finally:
            if self.current is thread:  # it was killed, so let the next `start()` replace it
                self.current = None

    def _adopt(self, thread: threading.Thread) -> None:
        """Wait until `start()` has recorded the thread, and do so if that call was interrupted."""
        with self.mutex:
            if self.current is None and self._is_needed():
                self.current = thread
                if self._joined:
                    _threads.joined.add(thread)

    def _run_logging_errors(self, run: hooks.Callback) -> None:
        try:
            run()
        # A project's callback may exit, and under gevent a signal handler raises in any greenlet.
        except Exception, SystemExit, KeyboardInterrupt:
            logger.exception("The thread %s failed; it will restart if it is needed.", self._name)
            time.sleep(RESTART_DELAY_S)

    def _end_if_idle(self, thread: threading.Thread) -> None:
        with self.mutex:
            if self.current is thread:
                self._last_idle = thread  # for `join()`, because it may yet find more work
                self._may_continue = True
                # `start()` reads `current` without the mutex. In this order, either it finds no
                # thread, or this thread finds its caller's work.
                self.current = None
                if self._is_needed():
                    self.current = thread
                else:
                    self._may_continue = False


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
