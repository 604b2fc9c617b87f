"""Selects the store for fenced values. Only Redis is supported."""

from coordination import conf, registry
from coordination.exceptions import NotSupportedByStore
from coordination.fencing.stores.protocol import FencedValueStore
from coordination.fencing.stores.redis.store import RedisFencedValueStore
from coordination.kernel.settings.values import DATABASE


@conf.cached
def value_store(alias: str) -> FencedValueStore:
    """Return the store for fenced values of an alias. Raises NotSupportedByStore before any I/O."""
    if registry.settings_of(alias).backend == DATABASE:
        raise NotSupportedByStore(
            f"Store {alias!r} is a database, but fenced values need Redis. To fence database "
            "rows, subclass FencedModel.",
            store=alias,
        )
    return RedisFencedValueStore(registry.redis_store(alias), node=conf.current().node)
