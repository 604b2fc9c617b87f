"""The namespace that separates one test's data from all other data on shared servers.

`coordination.testing` switches it. Names are changed as requests are sent, and not when a lock,
counter or queue object is created, so objects that a module creates on import are isolated too.
"""

import re
import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from coordination.connections.redis import RedisStore
    from coordination.connections.redis_server import Argument, Command
    from coordination.connections.zookeeper import ZooKeeperStore

# Not the keys of transactions, which workers in other processes share, nor those of caches.
_REDIS_KEY = re.compile(r"concord:\{(?:(?:lock|counter|queue|fenced|optimistic|ring)-|rabbitmq:)")
_REDIS_KEY_BYTES = re.compile(_REDIS_KEY.pattern.encode())


@dataclass(eq=False)
class Namespace:
    """A unique name, and a record of where data under that name must be deleted."""

    name: str = field(default_factory=lambda: f"test-{secrets.token_hex(8)}")
    redis_stores: "set[RedisStore]" = field(default_factory=set)
    zookeeper_stores: "set[ZooKeeperStore]" = field(default_factory=set)
    rabbitmq_queues: set[tuple[str, str]] = field(default_factory=set)
    """Store alias and name on the server."""
    rabbitmq_exchanges: set[tuple[str, str]] = field(default_factory=set)

    def redis_commands(
        self, store: "RedisStore", commands: "Sequence[Command]"
    ) -> "Sequence[Command]":
        """Return the commands with their keys moved into this namespace, in the same hash slots."""
        self.redis_stores.add(store)
        return [tuple(map(self._redis_argument, command)) for command in commands]

    def _redis_argument(self, value: "Argument") -> "Argument":
        if isinstance(value, str) and _REDIS_KEY.match(value):
            return value.replace(":", f":{self.name}:", 1)
        if isinstance(value, bytes) and _REDIS_KEY_BYTES.match(value):
            return value.replace(b":", f":{self.name}:".encode(), 1)
        return value


current: Namespace | None = None
"""None, except during a test that uses `coordination.testing`."""

_resets: list[Callable[[], object]] = []


def on_switch(reset: Callable[[], object]) -> None:
    """Register a function that drops what this process has cached about a store's data."""
    _resets.append(reset)


def switch(namespace: Namespace | None) -> None:
    """Send the requests of all threads to `namespace` from now on."""
    global current  # noqa: PLW0603
    for reset in _resets:
        reset()
    current = namespace
