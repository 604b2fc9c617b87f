"""Cuts this process's connections to a Redis primary as soon as Sentinel has replaced it.

After a planned failover, the former primary accepts writes for about ten more seconds, and then
discards them. A background thread therefore listens to a Sentinel while any connection is open.
Calls pay nothing for this: a connection that was cut looks as if the server had closed it.
"""

import math
import threading
import weakref

from coordination import runtime
from coordination.connections.redis.address import Address
from coordination.connections.redis.connection import (
    RedisConnection,
    RedisConnectionLost,
    RedisSubscription,
)
from coordination.connections.redis.sentinel.client import Sentinels
from coordination.runtime import clock

CHECK_S = 1.0
"""How often the Sentinel is queried even without an event, because it may have gone silent."""
POLL_S = 0.1
"""How often the Sentinel is queried if the account may not subscribe to its events."""
RECONNECT_DELAY_S = 0.5
FORMER_S = 2.0
"""How long after a switch new connections to the former primary are cut too.

They were being opened during the switch, or were sent there by a Sentinel that lags.
"""


class PrimaryWatcher:
    """Tracks the open connections to one primary, and cuts them when it is replaced."""

    def __init__(self, sentinels: Sentinels) -> None:
        self._sentinels = sentinels
        self._subscription: RedisSubscription | None = None
        self._reset()
        # Calls must still work where no thread can start: at exit, or in uWSGI without threads.
        self._thread = runtime.BackgroundThread(
            "concord-sentinel", self._run, has_work=self._has_work, is_optional=True
        )
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        self._unsubscribe()  # safe after a fork: the child sends nothing
        # A child must not cut the connections that it shares with its parent.
        self._connections: weakref.WeakKeyDictionary[RedisConnection, Address] = (
            weakref.WeakKeyDictionary()
        )
        self._primary: Address | None = None
        self._former: Address | None = None
        self._switched_at = 0.0

    def add(self, connection: RedisConnection, host: str, port: int) -> None:
        """Watch a new connection to the server that Sentinel has just named as the primary."""
        runtime.check_fork()
        address = host.lower(), port
        with self._thread.mutex:
            if address == self._former and clock.monotonic() < self._switched_at + FORMER_S:
                connection.shutdown()
                return
            if not self._connections:
                self._primary = address
            self._connections[connection] = address
        self._thread.start()

    def _has_work(self) -> bool:
        return bool(self._connections)

    def _run(self) -> None:
        source = None  # the Sentinel that granted or denied the subscription
        while not runtime.pausing() and self._connections:
            try:
                self._follow(*self._sentinels.primary(math.inf))
                if source != self._sentinels.current:
                    self._unsubscribe()
                    source = self._sentinels.current
                    self._subscription = self._sentinels.subscribe()
                elif self._subscription is None:
                    threading.Event().wait(POLL_S)
                elif self._subscription.is_disconnected:
                    source = None
                else:
                    self._subscription.messages(CHECK_S)
            except RedisConnectionLost:
                # The primary works without its Sentinels, so its connections stay.
                source = None
                threading.Event().wait(RECONNECT_DELAY_S)
        self._unsubscribe()

    def _follow(self, host: str, port: int) -> None:
        primary = host.lower(), port
        with self._thread.mutex:
            if primary == self._primary:
                return
            self._former, self._primary = self._primary, primary
            self._switched_at = clock.monotonic()
            for connection, address in list(self._connections.items()):
                if address != primary:
                    del self._connections[connection]
                    connection.shutdown()

    def _unsubscribe(self) -> None:
        subscription, self._subscription = self._subscription, None
        if subscription is not None:
            subscription.close()
