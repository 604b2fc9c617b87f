"""Selects the store for fenced values, which reject a write with an outdated fencing token.

Only Redis is supported.
"""

from coordination import conf, registry
from coordination.exceptions import NotSupportedByStore
from coordination.fencing.stores.protocol import FencedValueStore
from coordination.fencing.stores.redis.store import RedisFencedValueStore
from coordination.kernel.settings.values import DATABASE


@conf.cached
def value_store(alias: str) -> FencedValueStore:
    """Return the object that reads and writes fenced values in the store named `alias`.

    A fenced value rejects a write with an outdated fencing token. Does no I/O. Raises
    NotSupportedByStore unless the store is Redis.
    """
    if registry.settings_of(alias).backend == DATABASE:
        raise NotSupportedByStore(
            f"Store {alias!r} is a database, but fenced values need Redis. To fence database "
            "rows, subclass FencedModel.",
            store=alias,
        )
    return RedisFencedValueStore(
        registry.redis_store(alias),
        node=conf.current().node,
        durability=registry.redis_durability(alias),
    )
