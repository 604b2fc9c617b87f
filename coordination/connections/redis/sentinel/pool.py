"""The connection pool for the server that a store names, which Sentinel may manage.

This follows "Guidelines for Redis clients with support for Redis Sentinel" on redis.io.
"""

from functools import cached_property

from coordination.connections.redis.address import Address, moved_to
from coordination.connections.redis.connection import RedisConnection, RedisConnectionLost
from coordination.connections.redis.errors import RedisReplyError
from coordination.connections.redis.opener import RedisOpener
from coordination.connections.redis.pool import RedisPool
from coordination.connections.redis.sentinel.client import Sentinels
from coordination.connections.redis.sentinel.watcher import PrimaryWatcher


class PrimaryPool(RedisPool):
    """Asks the opener's Sentinels for the primary, if it has any, and leaves a replaced one."""

    @cached_property
    def _watcher(self) -> PrimaryWatcher:
        return PrimaryWatcher(self._sentinels)

    @cached_property
    def _sentinels(self) -> Sentinels:
        opener = self._opener()
        return Sentinels(opener.service, opener.sentinels)

    def _open_with(
        self, opener: RedisOpener, server: Address | None, until: float
    ) -> RedisConnection:
        if not opener.sentinels:
            return super()._open_with(opener, server, until)
        primary = self._sentinels.primary(until)
        self.location = moved_to(self.location, *primary)
        connection = super()._open_with(opener, primary, until)
        try:
            self._watcher.add(connection, *primary)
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
