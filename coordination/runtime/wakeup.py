"""Wakes waiting threads and tasks. One listener per store notifies all waiters of a process.

A notification can be lost, so waiters also poll or send heartbeats, and a listener that reconnects
tells them all.
"""

import asyncio
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from coordination import runtime
from coordination.runtime import timeouts

EARLY_NOTIFICATIONS_MAX = 256


class Wakeup:
    """Lets one waiting thread or asyncio task block until it is notified.

    Threads wait on a plain lock that `notify()` releases. `threading.Event` is not used, because a
    signal handler that raises inside it can leave it locked, and `notify()` would then hang.
    """

    def __init__(self) -> None:
        self.on_missed: Callable[[], None] | None = None
        """If set, is called instead of `notify()` when a notification may have been lost."""
        self._payload: bytes | None = None
        # `get_running_loop()` raises outside a loop, which takes longer than this whole method.
        self.loop: asyncio.AbstractEventLoop | None = asyncio._get_running_loop()
        self._thread_gate = threading.Lock()
        self._thread_gate.acquire()
        self._loop_event = asyncio.Event()

    def notify(self, payload: bytes | None = None) -> None:
        """Wake the waiter from any thread. A notification that precedes the wait is not lost."""
        if payload is not None:
            self._payload = payload
        with suppress(RuntimeError):  # already notified
            self._thread_gate.release()
        if self.loop is not None:
            with suppress(RuntimeError):  # the loop is closed, so its task no longer waits
                self.loop.call_soon_threadsafe(self._loop_event.set)

    @property
    def is_notified(self) -> bool:
        """Whether there is a notification that `wait()` has not consumed yet."""
        return not self._thread_gate.locked()

    def take_payload(self) -> bytes | None:
        """Return and clear the payload of the latest notification, if the store sent one."""
        payload, self._payload = self._payload, None
        return payload

    def wait(self, seconds: float) -> bool:
        """Block the thread for up to `seconds`. Return whether it was notified."""
        return self._thread_gate.acquire(timeout=max(0.0, seconds))

    async def wait_async(self, seconds: float) -> bool:
        """Suspend the task for up to `seconds`. Return whether it was notified."""
        return await timeouts.wait(self._loop_event, seconds)


class Latch:
    """A flag that is set once, and that any number of threads and asyncio tasks can wait for.

    Unlike `threading.Event` and `Future`, it stays usable if a signal handler raises in a waiter.
    """

    def __init__(self) -> None:
        self.is_set = False
        self._wakeups: set[Wakeup] = set()

    def set(self) -> None:
        """Set the flag and wake all waiters."""
        self.is_set = True
        for wakeup in list(self._wakeups):
            wakeup.notify()

    def wait(self, seconds: float) -> None:
        """Block the thread until the flag is set, for up to `seconds`."""
        with self._registered() as wakeup:
            wakeup.wait(seconds)

    async def wait_async(self, seconds: float) -> None:
        """Suspend the task until the flag is set, for up to `seconds`."""
        with self._registered() as wakeup:
            await wakeup.wait_async(seconds)

    @contextmanager
    def _registered(self) -> Iterator[Wakeup]:
        wakeup = Wakeup()
        self._wakeups.add(wakeup)
        if self.is_set:
            wakeup.notify()
        try:
            yield wakeup
        finally:
            self._wakeups.discard(wakeup)


class WakeupRegistry:
    """Routes one store's notifications to the threads and tasks that wait in this process.

    Each waiter registers its `Wakeup` under its request id.
    """

    def __init__(self) -> None:
        self._wakeups: dict[str, Wakeup] = {}
        self._early: OrderedDict[str, bytes | None] = OrderedDict()
        """Notifications that arrived before their waiter registered, by request id.

        That can happen because a waiter registers only after the store has queued its request.
        """
        runtime.register(after_fork=self._drop_parents_waiters)

    def _drop_parents_waiters(self) -> None:
        self._wakeups.clear()

    def __len__(self) -> int:
        return len(self._wakeups)

    @contextmanager
    def register(self, id_: str, wakeup: Wakeup | None = None) -> Iterator[Wakeup]:
        """Yield a `Wakeup` that receives the notifications for request `id_` during the block.

        A notification that arrived earlier is delivered at once.
        """
        runtime.check_fork()
        wakeup = self._wakeups[id_] = wakeup or Wakeup()
        if id_ in self._early:
            wakeup.notify(self._early.pop(id_, None))
        try:
            yield wakeup
        finally:
            self._wakeups.pop(id_, None)

    def is_registered(self, id_: str, wakeup: Wakeup) -> bool:
        """Return whether notifications for this request currently go to `wakeup`."""
        return self._wakeups.get(id_) is wakeup

    def notify(self, id_: str, payload: bytes | None = None) -> None:
        """Wake the waiter of a request, or keep the notification until the waiter registers."""
        if (wakeup := self._wakeups.get(id_)) is not None:
            wakeup.notify(payload)
            return
        self._early[id_] = payload
        # The waiter may have registered between the two statements above.
        if (wakeup := self._wakeups.get(id_)) is not None:
            wakeup.notify(payload)
        elif len(self._early) > EARLY_NOTIFICATIONS_MAX:
            self._early.popitem(last=False)

    def notify_all(self) -> None:
        """Wake every waiter. Call this when a notification may have been lost.

        If a waiter has set the callback `Wakeup.on_missed`, that callback is called instead.
        """
        for wakeup in list(self._wakeups.values()):
            (wakeup.on_missed or wakeup.notify)()
