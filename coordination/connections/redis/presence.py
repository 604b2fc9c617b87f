"""Shows Redis that this process exists, with one idle Pub/Sub connection to each primary.

A Lua script cannot list clients, but it can count a channel's subscribers. `presence.lua` does.
"""

import weakref
from collections.abc import Sequence

from coordination import runtime
from coordination.connections.redis.connection import RedisSubscription
from coordination.connections.redis.errors import is_rejection
from coordination.connections.redis.lua import SHARED_LUA
from coordination.connections.redis.notifier import RedisNotifier
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import CoordinationError
from coordination.runtime import clock, deadlines
from coordination.runtime.semaphore import SignalSafeSemaphore

SUFFIX = ":alive"
"""What follows the name of the process's notification channel. `presence.lua` has it too."""
CHECK_EVERY_S = 0.05
"""How long a subscription counts as open without a system call. No safety depends on that."""
UNSUPPORTED_RETRY_S = 60.0
"""The pause after Redis, or a proxy in front of it, has not counted a subscription."""


class RedisPresence:
    """This process's subscriptions. A *presence* is "<server's run id> <notification channel>"."""

    def __init__(self, store: RedisStore, notifier: RedisNotifier) -> None:
        self._store = store
        self._notifier = notifier
        self._report = store.script(SHARED_LUA.source("report_alive"))
        self._subscriptions: dict[str, RedisSubscription] = {}
        """By presence."""
        weakref.finalize(self, _close, self._subscriptions).atexit = False
        self._reset()
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        _close(self._subscriptions)  # safe after a fork: the child sends nothing
        self._presences: dict[str | None, str] = {}
        """By the key that selects the server, or by None outside a cluster."""
        self._open_until: dict[str, float] = {}
        self._turn = SignalSafeSemaphore(1)
        self._retry_at = 0.0

    def known(self, key: str) -> str | None:
        """Return the presence on the server that holds `key`, if it is still connected."""
        runtime.check_fork()
        presence, now = self._presences.get(self._route(key), ""), clock.monotonic()
        if now < self._open_until.get(presence, 0.0):
            return presence
        subscription = self._subscriptions.get(presence)
        if subscription is None or not subscription.is_idle:
            return None
        self._open_until = {presence: now + CHECK_EVERY_S}
        return presence

    def establish(self, key: str, *, until: float) -> str | None:
        """Like `known`, but try to subscribe if necessary, until a monotonic time."""
        left_s = deadlines.cap(until) - clock.monotonic()
        if clock.monotonic() < self._retry_at or not self._turn.acquire(timeout=max(0.0, left_s)):
            return None
        try:
            return self.known(key) or deadlines.run(lambda: self._subscribe(key), until=until)
        except CoordinationError as error:  # the caller's own command reports an outage
            if is_rejection(error):
                self._retry_at = clock.monotonic() + UNSUPPORTED_RETRY_S
            return None
        finally:
            self._turn.release()

    def report(self, keys: Sequence[str], *, grace_ms: int, deadline_ms: int) -> list[object]:
        """Restart the grace period in these shards, and return the presence or error of each."""
        until = clock.monotonic() + deadline_ms / 1000
        arguments = (self._notifier.channel, grace_ms)
        replies = self._report.many([((key,), arguments) for key in keys], deadline_ms=deadline_ms)
        presences: list[object] = []
        for key, reply in zip(keys, replies, strict=True):
            if isinstance(reply, CoordinationError):
                presences.append(reply)
            elif reply and reply.decode() == self.known(key):
                presences.append(reply.decode())
            else:  # the server has restarted, or the connection has ended there
                self._presences.pop(self._route(key), None)
                self.establish(key, until=until)
                presences.append(None)
        return presences

    def _subscribe(self, key: str) -> str | None:
        # In a cluster, another shard may be on the same server.
        presence = self._counted(key) if self._subscriptions else None
        existing = self._subscriptions.get(presence or "")
        if presence is None or existing is None or not existing.is_idle:
            subscription = self._store.subscribe(self._notifier.name + SUFFIX, at_key=key)
            try:
                if (presence := self._counted(key)) is None:
                    self._retry_at = clock.monotonic() + UNSUPPORTED_RETRY_S
                    subscription.close()
                    return None
            except BaseException:
                subscription.close()
                raise
            self._replace(presence, subscription)
        self._presences[self._route(key)] = presence
        return presence

    def _replace(self, presence: str, subscription: RedisSubscription) -> None:
        for other, old in list(self._subscriptions.items()):
            if other == presence or not old.is_idle or self._store.is_standalone:
                self._subscriptions.pop(other).close()
        self._subscriptions[presence] = subscription

    def _counted(self, key: str) -> str | None:
        """Return the presence if the key's server counts a subscription of this process."""
        reply: bytes = self._report((key,), (self._notifier.channel, 0))
        return reply.decode() or None

    def _route(self, key: str) -> str | None:
        return None if self._store.is_standalone else key


def _close(subscriptions: dict[str, RedisSubscription]) -> None:
    while subscriptions:
        subscriptions.popitem()[1].close()
