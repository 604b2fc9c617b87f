"""Wakes this process's waiting callers through one Pub/Sub connection per Redis store.

A Lua script publishes a request id, and optionally a payload, on the channel of the waiter's
process. Messages can be lost, so every waiter is notified when the connection is reopened.

One of the waiting threads reads the connection itself and notifies the others, so its own
notification needs no thread switch. A background thread reads when no waiting thread does, or when
only asyncio tasks wait.

Only one thread may read at a time, but no mutex enforces that: a signal handler can raise anywhere
in the main thread, and a mutex acquired just then would never be released. Instead, the notifier
records the reading thread's `Wakeup` object. Once that `Wakeup` is no longer registered, another
thread may take over.
"""

import logging
import math
import secrets
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from coordination import runtime
from coordination.connections.redis.connection import RedisSubscription
from coordination.connections.redis.errors import is_rejection
from coordination.connections.redis.store import RedisStore, Script
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.runtime.process_identity import identity
from coordination.runtime.slots import AtomicSlot
from coordination.runtime.wakeup import Wakeup, WakeupRegistry

logger = logging.getLogger(__name__)

IDLE_S = 10.0
"""The Pub/Sub connection is reopened if it has been unused for this long, as it may be dead."""
READ_TIMEOUT_S = 0.2
"""The longest that a thread blocks on one read of the Pub/Sub connection.

Between reads, the thread checks whether it has been woken, and whether any waiters remain.
"""
RECONNECT_DELAY_S = 0.5


class RedisNotifier:
    """Delivers Pub/Sub notifications from one Redis store to this process's waiters."""

    def __init__(
        self, store: RedisStore, *, preload: Script | None = None, slot_key: str = ""
    ) -> None:
        """Create the notifier without connecting.

        Args:
            store: The store to subscribe to.
            preload: A Lua script that waiters run once they are woken. It is loaded into Redis
                after each subscription.
            slot_key: In a cluster, subscribe on the server that holds this key. PUBLISH reaches
                subscribers on all servers, but its reply counts only those on its own server.
        """
        self._store = store
        self._preload = preload
        # The hash tag decides the slot of a channel, as it does for a key.
        self._hash_tag = slot_key[slot_key.find("{") : slot_key.find("}") + 1]
        self._subscriptions: list[RedisSubscription] = []
        """The current Pub/Sub subscription, as a list of at most one item."""
        self._reset()
        self._thread = runtime.BackgroundThread("concord-bells", self._run, has_work=self._has_work)
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        _close(self._subscriptions)  # safe after a fork: the child sends nothing
        self._wakeups = WakeupRegistry()
        self._mutex = runtime.mutex()
        self._reader: AtomicSlot[Wakeup] = AtomicSlot()
        """Identifies the thread that reads the Pub/Sub connection, by that thread's `Wakeup`
        object.

        This is a dict with the single key None, because `setdefault` is atomic.
        """
        self._thread_wakeup: Wakeup | None = None
        """Wakes the background thread to read the connection when a waiter stops reading it."""
        self._subscriptions = []
        # Close the connection when the notifier is garbage-collected.
        weakref.finalize(self, _close, self._subscriptions).atexit = False
        self._read_at = 0.0
        self._channel = f"concord:bell:{identity()}:{secrets.token_hex(4)}{self._hash_tag}"

    @property
    def channel(self) -> str:
        """The Pub/Sub channel on which Lua scripts notify this process's waiters.

        Unlike a key, a channel need not be declared in a script's KEYS, so this is its full name.
        """
        runtime.check_fork()
        return self._store.wire_prefix + self._channel

    @property
    def name(self) -> str:
        """The `channel` as `RedisStore.subscribe` takes it, without the store's prefix."""
        runtime.check_fork()
        return self._channel

    @contextmanager
    def register(self, id_: str) -> Iterator[Wakeup]:
        """Register a waiter during the block, and yield the `Wakeup` on which it can wait.

        The waiter is woken when a Pub/Sub notification for `id_` arrives, and also whenever
        notifications may have been missed.
        """
        runtime.check_fork()
        wakeup = RedisWakeup(self, id_)
        with self._wakeups.register(id_, wakeup):
            if wakeup.loop is not None:
                self._thread.start()
            yield wakeup

    def wait(self, wakeup: Wakeup, seconds: float) -> bool:
        """Wait up to `seconds` for `wakeup` to be notified, and return whether it was.

        Meanwhile, the calling thread reads the Pub/Sub connection on behalf of all waiters, unless
        another thread already does.
        """
        until = clock.monotonic() + seconds
        try:
            if not self._become_reader(wakeup):
                return Wakeup.wait(wakeup, seconds)
            while not wakeup.is_notified and (left_s := until - clock.monotonic()) > 0:
                self._read(min(left_s, READ_TIMEOUT_S), connect_s=left_s)
        except CoordinationError:
            # The waiter's next call to the store reports the error.
            Wakeup.wait(wakeup, max(0.0, min(until - clock.monotonic(), RECONNECT_DELAY_S)))
        except BaseException:
            if self._reader.get() is wakeup:
                # A message may have been read but not delivered. Resubscribing wakes all waiters.
                _close(self._subscriptions)
            raise
        finally:
            if self._reader.get() is wakeup:
                self._reader.take()
                if self._thread_wakeup is not None:
                    self._thread_wakeup.notify()
                if len(self._wakeups) > 1:
                    self._thread.start()
        return Wakeup.wait(wakeup, 0)

    def _become_reader(self, wakeup: Wakeup) -> bool:
        """Try to make the thread that waits on `wakeup` the reader of the Pub/Sub connection.

        Return whether that thread is now the reader.
        """
        reader = self._reader.offer(wakeup)
        if reader is wakeup or self._is_active(reader):
            return reader is wakeup
        with self._mutex:
            # If two threads find the same stale reader, the second must not evict the first.
            if self._reader.get() is reader:
                _close(self._subscriptions)
                self._reader.take()
        return self._reader.offer(wakeup) is wakeup

    def _is_active(self, reader: Wakeup) -> bool:
        """Return whether the thread recorded as the Pub/Sub connection's reader may still read it.

        That is always true of the background thread. A waiter's thread may read only while the
        waiter is registered.
        """
        return not isinstance(reader, RedisWakeup) or self._wakeups.is_registered(reader.id, reader)

    def _has_work(self) -> bool:
        return bool(self._wakeups)

    def _run(self) -> None:
        self._thread_wakeup = wakeup = Wakeup()
        while self._wakeups:
            try:
                self._read_while_needed(wakeup)
            except CoordinationError as error:
                # The waiters' polls or heartbeats report the error.
                threading.Event().wait(RECONNECT_DELAY_S)
                if is_rejection(error):
                    # The account has no channels. A handover must still be confirmed in time.
                    self._wakeups.notify_all()
            except Exception:
                logger.exception("The Redis notification thread failed; will retry.")
                threading.Event().wait(RECONNECT_DELAY_S)

    def _read_while_needed(self, wakeup: Wakeup) -> None:
        try:
            while self._wakeups:
                if self._become_reader(wakeup):
                    self._read(READ_TIMEOUT_S)
                else:
                    wakeup.wait(READ_TIMEOUT_S)
        finally:
            if self._reader.get() is wakeup:
                self._reader.take()

    def _read(self, seconds: float, *, connect_s: float = math.inf) -> None:
        """Read one Pub/Sub message within `seconds`, and wake the waiter that it names.

        If the subscription is missing, broken or has been idle for too long, subscribe again
        instead and wake all waiters, because messages may have been missed. Raises
        CoordinationError if subscribing fails.
        """
        now, subscriptions = clock.monotonic(), self._subscriptions
        if not subscriptions or subscriptions[0].is_disconnected or now - self._read_at > IDLE_S:
            _close(subscriptions)
            deadline_ms = max(1, int(min(connect_s * 1000, self._store.deadline_ms)))
            subscriptions.append(self._store.subscribe(self._channel, deadline_ms=deadline_ms))
            self._read_at = now
            self._wakeups.notify_all()
            # A waiter that reads would be slow to notice what its `on_missed` callback finds.
            if (reader := self._reader.get()) is not None:
                reader.notify()
            if self._preload is not None:
                with suppress(CoordinationError):  # the script is then loaded on first use
                    self._preload.load(deadline_ms=deadline_ms)
            return
        subscription = subscriptions[0]
        message = subscription.message(seconds)
        if not subscription.is_disconnected:
            self._read_at = clock.monotonic()
        if message is not None:
            id_, _, payload = message.partition(b" ")
            self._wakeups.notify(id_.decode(), payload)


class RedisWakeup(Wakeup):
    """Blocks a thread until its Redis notification arrives.

    `wait()` reads from the RedisNotifier's connection.
    """

    def __init__(self, notifier: RedisNotifier, id_: str) -> None:
        super().__init__()
        self._notifier = notifier
        self.id = id_

    def wait(self, seconds: float) -> bool:
        """Block the thread for up to `seconds`. Return whether it was notified."""
        return self._notifier.wait(self, seconds)


def _close(subscriptions: list[RedisSubscription]) -> None:
    while subscriptions:
        subscriptions.pop().close()
