"""The connection pool for a Redis that is managed by Sentinel.

This follows "Guidelines for Redis clients with support for Redis Sentinel" on redis.io.
"""

from collections.abc import Mapping
from typing import Any

from coordination.connections.redis.address import (
    SentinelLocation,
    address_of,
    moved_to,
    parse_sentinel_url,
)
from coordination.connections.redis.connection import RedisConnection, RedisConnectionLost
from coordination.connections.redis.errors import RedisReplyError
from coordination.connections.redis.pool import RedisPool
from coordination.connections.redis.sentinel.client import Sentinels
from coordination.connections.redis.sentinel.watcher import PrimaryWatcher


class SentinelPool(RedisPool):
    """A connection pool that asks Sentinel for the primary, and leaves it when it is replaced."""

    def __init__(
        self,
        location: str,
        sentinel: SentinelLocation,
        *,
        connect_ms: int,
        protocol: int,
        objects: Mapping[str, Any] | None,
    ) -> None:
        super().__init__(
            sentinel.location, connect_ms=connect_ms, protocol=protocol, objects=objects
        )
        self.address = address_of(location)
        self._sentinels = Sentinels(sentinel)
        self.watcher = PrimaryWatcher(self._sentinels)

    def _resolve_address(self, until: float) -> tuple[str, int]:
        host, port = self._sentinels.primary(until)
        self.location = moved_to(self.location, host, port)
        return host, port

    def _open(self, until: float) -> RedisConnection:
        connection = super()._open(until)
        try:
            self.watcher.add(connection, *connection.address)
            if connection.call("ROLE", until=until)[0] != b"master":
                # The Sentinels have not noticed the failover yet.
                raise RedisConnectionLost(
                    "the server is a replica, although Sentinel named it as the primary"
                )
        except RedisReplyError:
            pass  # the account may not run ROLE; a replica rejects writes anyway
        except BaseException:
            connection.close()
            raise
        return connection


def make_pool(
    location: str, *, connect_ms: int, protocol: int = 2, objects: Mapping[str, Any] | None = None
) -> RedisPool:
    """Return the right kind of pool for a URL. Raises ValueError if the URL is invalid."""
    sentinel = parse_sentinel_url(location)
    if sentinel is None:
        return RedisPool(location, connect_ms=connect_ms, protocol=protocol, objects=objects)
    return SentinelPool(
        location, sentinel, connect_ms=connect_ms, protocol=protocol, objects=objects
    )
