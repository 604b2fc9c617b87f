"""The stores of optimistic names, one file a technology, and which of them an alias means."""

from coordination import conf, registry
from coordination.exceptions import NotSupportedByStore
from coordination.kernel.settings import DATABASE, RABBITMQ, ZOOKEEPER
from coordination.versions.store import VersionStore
from coordination.versions.stores.database import DatabaseVersions
from coordination.versions.stores.redis import RedisVersions


@conf.cached
def version_store(alias: str) -> VersionStore:
    """The optimistic names of a store. Raises NotSupportedByStore before anything is sent."""
    settings = registry.settings_of(alias)
    if settings.backend == DATABASE:
        if (vendor := registry.vendor_of(settings)) not in ("postgresql", "sqlite"):
            raise NotSupportedByStore(
                f"Store {alias!r} is a {vendor} database, but optimistic names need PostgreSQL, "
                "SQLite or Redis. Pass using= with the alias of such a store.",
                store=alias,
            )
        return DatabaseVersions(alias, using=settings.using)
    if settings.backend in (ZOOKEEPER, RABBITMQ):
        raise NotSupportedByStore(
            f"Store {alias!r} has the backend {settings.backend!r}; optimistic names live on redis "
            "and database.",
            store=alias,
        )
    return RedisVersions(registry.redis_store(alias), node=conf.current().node)
