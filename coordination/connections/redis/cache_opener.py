"""Has django-redis's connection factory build the pool for an entry of CACHES."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

import redis
from django.utils.module_loading import import_string
from django_redis.pool import get_connection_factory

from coordination.connections.redis.address import Address, parse_sentinel_url
from coordination.connections.redis.connection import RedisConnectionLost
from coordination.connections.redis.opener import RedisOpener
from coordination.connections.redis.options import library_url, refuse_overrides, typed
from coordination.kernel.settings.validators import as_flag

_CLIENT_METHODS: Final = [
    name
    for name in dir(redis.Redis)
    if not name.startswith("_") and name not in ("from_url", "from_pool", "close")
]
_OUTAGES: Final = (
    redis.ConnectionError,
    redis.TimeoutError,
    redis.exceptions.RedisClusterException,
    OSError,
)


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class CacheServer:
    """What django-redis needs to connect to a cache's server."""

    location: str
    options: Mapping[str, Any]
    """The entry's OPTIONS, with the factory in CONNECTION_FACTORY."""
    has_own_factory: bool
    sentinels: tuple[Address, ...]
    database: int | None
    """A database number to use in place of the entry's."""

    def opener(self) -> RedisOpener:
        """Run the factory.

        Raises:
            ValueError: an option cannot work. The message holds no option's value.
            RedisConnectionLost: the site's factory needs a server that does not respond.
        """
        sentinel = parse_sentinel_url(self.location)
        given = sentinel.location if sentinel else self.location
        url = library_url(given)
        pool = self._pool(given if self.has_own_factory else url)
        if sentinel is not None:
            sentinels = [RedisOpener.of_url(each) for each in sentinel.sentinels]
        else:
            sentinels = [RedisOpener(each, "") for each in self._sentinel_pools(pool)]
        service = sentinel.service if sentinel else ""
        return RedisOpener(pool, url, sentinels=sentinels, service=service, database=self.database)

    def _pool(self, url: str) -> Any:
        for key in ("CONNECTION_FACTORY", "CONNECTION_POOL_CLASS", "REDIS_CLIENT_CLASS"):
            try:
                import_string(self.options.get(key, "redis.Redis"))
            except ImportError, AttributeError:
                raise ValueError(f"The class of {key!r} cannot be imported.") from None
        key = "CONNECTION_FACTORY" if self.has_own_factory else "CONNECTION_POOL_KWARGS"
        try:
            factory = get_connection_factory(options=dict(self.options))
            factory._pools = {}  # django-redis shares pools by URL, whatever their options.
            client = factory.connect(url)
        except _OUTAGES as error:
            raise RedisConnectionLost(f"the {key!r} raised {type(error).__name__}") from None
        except Exception as error:  # noqa: BLE001 - the site's code; its text may hold a password
            raise ValueError(
                f"No pool could be built with this {key!r}, because of a {type(error).__name__}. "
                "Call the factory's connect() in a shell to see the error."
            ) from None
        refuse_overrides(type(client), _CLIENT_METHODS, option="REDIS_CLIENT_CLASS")
        if isinstance(client, redis.RedisCluster):
            with client:  # Concord routes the commands itself, and starts at any one server.
                return client.get_default_node().redis_connection.connection_pool
        if not isinstance(client, redis.Redis):
            raise ValueError(  # noqa: TRY004 - like every other invalid option
                "The 'CONNECTION_FACTORY' must return a Redis or RedisCluster of redis-py, not a "
                f"{type(client).__name__}."
            )
        return client.connection_pool

    def _sentinel_pools(self, pool: Any) -> list[Any]:
        """Return a pool for each Sentinel. As in redis-py, they inherit no login and no TLS."""
        arguments = self.options.get("SENTINEL_KWARGS") or {}
        manager = getattr(pool, "sentinel_manager", None)
        if manager is None:
            manager = _sentinel_manager(self.sentinels, arguments)
        elif manager.min_other_sentinels or getattr(manager, "_force_master_ip", None):
            raise ValueError(
                "The 'CONNECTION_FACTORY' sets min_other_sentinels or force_master_ip, which "
                "Concord's own query of the Sentinels would ignore. Remove that argument."
            )
        else:
            arguments = manager.sentinel_kwargs
        pools = [client.connection_pool for client in manager.sentinels]
        if "ssl_check_hostname" not in arguments:
            for each in pools:  # Before version 6, redis-py's client fills in False.
                each.connection_kwargs.pop("ssl_check_hostname", None)
        return pools


def _sentinel_manager(addresses: tuple[Address, ...], given: Mapping[str, Any]) -> Any:
    arguments = typed(given) | {"ssl": bool(as_flag(given.get("ssl")))}
    try:
        return redis.Sentinel(addresses, sentinel_kwargs=arguments)
    except TypeError as error:
        name = next((name for name in given if repr(name) in str(error)), None)
        raise ValueError(
            f"redis-py {redis.__version__} rejects {name or 'an option'!r} in 'SENTINEL_KWARGS'. "
            "Correct or remove it."
        ) from None
