"""Lists the implementations that the lock benchmarks compare."""

from collections.abc import Mapping

from bench.locks.implementation import LockImplementation


def groups() -> Mapping[str, list[LockImplementation]]:
    """Return the implementations grouped by process. One with background threads runs alone."""
    # Imported late, because the implementations need Django to be set up.
    from bench.locks import baseline, concord, floors, redis_peers, server_peers

    return {
        "redis": [
            baseline.BASELINE,
            floors.ON_REDIS,
            *concord.ON_REDIS,
            *redis_peers.WITHOUT_THREADS,
        ],
        "pottery": [redis_peers.POTTERY_LOCK],
        "tooz-redis": [server_peers.TOOZ_REDIS_LOCK],
        "postgresql": [concord.ON_POSTGRESQL],
        "pglock": [server_peers.ADVISORY_LOCK, floors.ON_POSTGRESQL],
        "sqlite": [concord.ON_SQLITE],
        "zookeeper": [concord.ON_ZOOKEEPER],
        "kazoo": [server_peers.KAZOO_LOCK],
        "tooz-zookeeper": [server_peers.TOOZ_ZOOKEEPER_LOCK],
    }
