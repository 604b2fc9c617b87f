"""Lists the implementations that the counter benchmarks compare."""

from collections.abc import Mapping

from bench.counters.implementation import CounterImplementation


def groups() -> Mapping[str, list[CounterImplementation]]:
    """Return the implementations grouped by process. One with background threads runs alone."""
    # Imported late, because the implementations need Django to be set up.
    from bench.counters import concord, floors, peers

    return {
        "redis": [*peers.ON_REDIS, *floors.ON_REDIS, *concord.ON_REDIS],
        "postgresql": [peers.ORM_ON_POSTGRESQL, floors.ON_POSTGRESQL, *concord.ON_POSTGRESQL],
        "sqlite": [peers.ORM_ON_SQLITE, concord.ON_SQLITE],
        "kazoo": [peers.KAZOO_COUNTER],
        "zookeeper": [concord.ON_ZOOKEEPER],
    }
