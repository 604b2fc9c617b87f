"""The primary of a Redis that Sentinels watch, wherever it is just now.

Source: "Guidelines for Redis clients with support for Redis Sentinel", redis.io.
"""

from collections.abc import Mapping
from typing import Any

from coordination import clock
from coordination.connections.redis_address import Watched, address_of, moved_to, watched
from coordination.connections.redis_errors import RedisReplyError
from coordination.connections.redis_pool import Pool
from coordination.connections.redis_wire import Wire, WireLost

PATIENCE_S = 0.5
"""How long one Sentinel may take before the next is asked."""


class Sentinels:
    """Those who know where a primary is."""

    def __init__(self, found: Watched) -> None:
        self._service = found.service
        self._pools = [Pool(each, connect_ms=int(PATIENCE_S * 1000)) for each in found.sentinels]

    def primary(self, until: float) -> tuple[str, int]:
        """Its host and port. Raises WireLost when no Sentinel tells."""
        reasons = []
        for pool in tuple(self._pools):
            try:
                found = self._ask(pool, min(until, clock.monotonic() + PATIENCE_S))
            except (WireLost, RedisReplyError) as error:
                reasons.append(f"{pool.address}: {error}")
                continue
            if found is None:
                reasons.append(f"{pool.address} knows no {self._service!r}")
                continue
            # Who answered is asked first from now on.
            self._pools = [pool, *(each for each in self._pools if each is not pool)]
            host, port = found
            return host.decode(), int(port)
        raise WireLost("no Sentinel knows the primary: " + "; ".join(reasons))

    def _ask(self, pool: Pool, until: float) -> list[bytes] | None:
        wire = pool.take(until)
        reply: list[bytes] | None
        try:
            reply = wire.ask("SENTINEL", "get-master-addr-by-name", self._service, until=until)
        except BaseException:
            wire.close()
            raise
        pool.give_back(wire)
        return reply


class WatchedPool(Pool):
    """Wires to whichever server is the primary when one is opened."""

    def __init__(
        self,
        location: str,
        found: Watched,
        *,
        connect_ms: int,
        protocol: int,
        objects: Mapping[str, Any] | None,
    ) -> None:
        super().__init__(found.location, connect_ms=connect_ms, protocol=protocol, objects=objects)
        self.address = address_of(location)
        self._sentinels = Sentinels(found)

    def _place(self, until: float) -> Mapping[str, object]:
        host, port = self._sentinels.primary(until)
        self.location = moved_to(self.location, host, port)
        return {"host": host, "port": port}

    def _open(self, until: float) -> Wire:
        wire = super()._open(until)
        try:
            if wire.ask("ROLE", until=until)[0] != b"master":
                # The Sentinels are about to learn of it.
                raise WireLost("the server is a replica")
        except RedisReplyError:
            pass  # the account may not ask; a replica refuses what we write
        except BaseException:
            wire.close()
            raise
        return wire


def pool_to(
    location: str, *, connect_ms: int, protocol: int = 2, objects: Mapping[str, Any] | None = None
) -> Pool:
    """The pool for a URL. Raises ValueError when redis-py does not understand it."""
    found = watched(location)
    if found is None:
        return Pool(location, connect_ms=connect_ms, protocol=protocol, objects=objects)
    return WatchedPool(location, found, connect_ms=connect_ms, protocol=protocol, objects=objects)
