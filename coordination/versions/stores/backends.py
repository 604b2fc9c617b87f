"""Selects the `VersionStore` implementation that `optimistic()` uses for a store alias.

To add a store, add its package and one line to `BACKENDS`.
"""

from collections.abc import Callable, Mapping

from coordination import conf, registry
from coordination.exceptions import NotSupportedByStore
from coordination.kernel.settings.values import REDIS, StoreSettings
from coordination.versions.stores.database.store import DatabaseVersionStore
from coordination.versions.stores.protocol import VersionStore


def _redis(settings: StoreSettings) -> VersionStore:
    from coordination.versions.stores.redis.store import RedisVersions

    return RedisVersions(
        registry.redis_store(settings.alias),
        node=conf.current().node,
        durability=registry.redis_durability(settings.alias),
    )


def _database(settings: StoreSettings) -> VersionStore:
    return DatabaseVersionStore(settings.alias, using=settings.using)


BACKENDS: Mapping[str, Callable[[StoreSettings], VersionStore]] = {
    REDIS: _redis,
    "postgresql": _database,
    "sqlite": _database,
}


@conf.cached
def version_store(alias: str) -> VersionStore:
    """Return the `VersionStore` for a store alias, without any I/O.

    Raises NotSupportedByStore unless the store is PostgreSQL, SQLite or Redis.
    """
    settings = registry.settings_of(alias)
    technology = registry.technology_of(settings)
    if technology not in BACKENDS:
        raise NotSupportedByStore(
            f"Store {alias!r} uses {technology}, but optimistic() needs PostgreSQL, SQLite or "
            "Redis. Pass using= with the alias of such a store.",
            store=alias,
        )
    return BACKENDS[technology](settings)
