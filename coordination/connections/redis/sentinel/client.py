"""Asks Redis Sentinel for the current primary, and subscribes to its failover events.

redis-py's `discover_master()` has no deadline, needs a wider permission, and names a new primary
about a second later, in which the former one discards the writes that it accepts.
"""

from collections.abc import Sequence
from contextlib import ExitStack, suppress

from coordination.connections.redis.address import Address
from coordination.connections.redis.connection import (
    RedisConnectionLost,
    RedisSubscription,
)
from coordination.connections.redis.errors import RedisReplyError
from coordination.connections.redis.opener import RedisOpener
from coordination.connections.redis.pool import RedisPool
from coordination.runtime import clock

SENTINEL_TIMEOUT_S = 0.5
"""How long one Sentinel may take before the next one is tried."""
_SWITCH_EVENTS = ("+promoted-slave", "+switch-master")
"""The Sentinel that leads a failover names the new primary from the first of these events on. It
sends the second only after it has reconfigured every replica.
"""


class Sentinels:
    """A client for the Redis Sentinel servers that monitor one primary and its replicas."""

    def __init__(self, service: str, openers: Sequence[RedisOpener]) -> None:
        self._service = service
        self._pools = list(map(_pool_of, openers))

    @property
    def current(self) -> str:
        """The address of the Sentinel that responded last."""
        return self._pools[0].address

    def primary(self, until: float) -> Address:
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

    def subscribe(self) -> RedisSubscription | None:
        """Subscribe to the current Sentinel's failover events, or return None if that is denied.

        Raises RedisConnectionLost.
        """
        until = clock.monotonic() + SENTINEL_TIMEOUT_S
        with suppress(RedisReplyError), ExitStack() as on_failure:
            connection = self._pools[0].acquire(until)
            on_failure.callback(connection.close)
            connection.call("SUBSCRIBE", *_SWITCH_EVENTS, until=until)
            on_failure.pop_all()
            return RedisSubscription(connection)
        return None

    def _query(self, pool: RedisPool, until: float) -> list[bytes] | None:
        connection = pool.acquire(until)
        try:
            reply: list[bytes] | None = connection.call(
                "SENTINEL", "get-master-addr-by-name", self._service, until=until
            )
        except BaseException:
            connection.close()
            raise
        pool.release(connection)
        return reply


def _pool_of(opener: RedisOpener) -> RedisPool:
    return RedisPool(opener.location, lambda: opener, connect_ms=int(SENTINEL_TIMEOUT_S * 1000))
