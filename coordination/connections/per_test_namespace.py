"""The namespace that separates one test's data from all other data on shared servers.

`coordination.testing` switches the namespace for each test. The namespace is added to names when a
request is sent, not when a lock, counter or queue object is created. Objects that a module creates
on import are therefore isolated too.
"""

import re
import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

# Not the keys of transactions, which workers in other processes share, nor those of caches.
_REDIS_KEY = re.compile(r"concord:\{(?:(?:lock|counter|queue|fenced|optimistic|ring)-|rabbitmq:)")
_REDIS_KEY_BYTES = re.compile(_REDIS_KEY.pattern.encode())


@dataclass(eq=False)
class Namespace:
    """One test's unique name prefix, and the stores and queues to clean up after the test."""

    name: str = field(default_factory=lambda: f"test-{secrets.token_hex(8)}")
    redis_stores: set[Any] = field(default_factory=set)
    """The `RedisStore` objects that the test used, whose keys must be cleaned up afterwards.

    The type is `Any` because importing `RedisStore` here would be circular.
    """
    zookeeper_stores: set[Any] = field(default_factory=set)
    rabbitmq_queues: set[tuple[str, str]] = field(default_factory=set)
    """The queues that the test used, as pairs of store alias and name on the server."""
    rabbitmq_exchanges: set[tuple[str, str]] = field(default_factory=set)
    publications: list[Any] = field(default_factory=list)
    """A `Publication` for each batch of messages that the test published, oldest first."""
    has_ended: bool = False
    """Whether the test is over, so that the background work that it has left must not run."""

    def redis_commands(
        self, store: object, commands: Sequence[Sequence[Any]]
    ) -> Sequence[Sequence[Any]]:
        """Return the Redis commands with the test's namespace inserted into Concord's key names.

        Each key stays in its Redis Cluster hash slot. The keys of transactions and caches are not
        renamed. `store` is recorded for the cleanup after the test.
        """
        self.redis_stores.add(store)
        return [tuple(map(self._redis_argument, command)) for command in commands]

    def _redis_argument(self, value: object) -> object:
        if isinstance(value, str) and _REDIS_KEY.match(value):
            return value.replace(":", f":{self.name}:", 1)
        if isinstance(value, bytes) and _REDIS_KEY_BYTES.match(value):
            return value.replace(b":", f":{self.name}:".encode(), 1)
        return value


current: Namespace | None = None
"""The active namespace. None, except during a test that uses `coordination.testing`."""

_resets: list[Callable[[], object]] = []


def on_switch(reset: Callable[[], object]) -> None:
    """Register a function that clears cached store data whenever the test namespace changes."""
    _resets.append(reset)


def switch(namespace: Namespace | None) -> None:
    """Make all threads use this test namespace for their store requests. None turns it off."""
    global current  # noqa: PLW0603
    for reset in _resets:
        reset()
    current = namespace
