"""Finds the current primary of a Redis that is managed by Sentinel.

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
from coordination.runtime import clock

SENTINEL_TIMEOUT_S = 0.5
"""How long one Sentinel may take before the next one is tried."""


class Sentinels:
    """A client for the Redis Sentinel servers that monitor one primary and its replicas."""

    def __init__(self, sentinel: SentinelLocation) -> None:
        self._service = sentinel.service
        self._pools = [
            RedisPool(each, connect_ms=int(SENTINEL_TIMEOUT_S * 1000))
            for each in sentinel.sentinels
        ]

    def primary(self, until: float) -> tuple[str, int]:
        """Return the primary's host and port, or raise RedisConnectionLost."""
        reasons = []
        for pool in tuple(self._pools):
            try:
                address = self._query(pool, min(until, clock.monotonic() + SENTINEL_TIMEOUT_S))
            except (RedisConnectionLost, RedisReplyError) as error:
                reasons.append(f"{pool.address}: {error}")
                continue
            if address is None:
                reasons.append(f"{pool.address} does not know the service {self._service!r}")
                continue
            # From now on, try the Sentinel that responded first.
            self._pools = [pool, *(each for each in self._pools if each is not pool)]
            host, port = address
            return host.decode(), int(port)
        raise RedisConnectionLost("no Sentinel knows the primary: " + "; ".join(reasons))

    def _query(self, pool: RedisPool, until: float) -> list[bytes] | None:
        connection = pool.acquire(until)
        reply: list[bytes] | None
        try:
            reply = connection.call(
                "SENTINEL", "get-master-addr-by-name", self._service, until=until
            )
        except BaseException:
            connection.close()
            raise
        pool.release(connection)
        return reply


class SentinelPool(RedisPool):
    """A connection pool that asks Redis Sentinel for the current primary when it connects."""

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

    def _resolve_address(self, until: float) -> Mapping[str, object]:
        host, port = self._sentinels.primary(until)
        self.location = moved_to(self.location, host, port)
        return {"host": host, "port": port}

    def _open(self, until: float) -> RedisConnection:
        connection = super()._open(until)
        try:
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
