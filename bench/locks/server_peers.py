"""The cases of session-based locks: tooz, kazoo and django-pglock.

A kazoo lock object is reused, as its documentation advises: a new one first checks its parent node.
"""

import secrets
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from bench.harness.addresses import redis_url, zookeeper_hosts
from bench.locks.case_names import KAZOO, PGLOCK, TOOZ_REDIS, TOOZ_ZOOKEEPER
from bench.locks.implementation import Hold, LockImplementation


def _tooz(url: Callable[[], str]) -> Hold:
    from tooz import coordination

    coordinator = coordination.get_coordinator(url(), secrets.token_bytes(8).hex().encode())
    coordinator.start(start_heart=True)
    return cache(lambda name: coordinator.get_lock(name.encode()))


def _kazoo() -> Hold:
    from kazoo.client import KazooClient

    client: Any = KazooClient(zookeeper_hosts())
    client.start()
    return cache(lambda name: client.Lock(f"/bench/{name}", "bench"))


def _pglock() -> Hold:
    import pglock

    return partial(pglock.advisory, timeout=None)


TOOZ_REDIS_LOCK = LockImplementation(name=TOOZ_REDIS, make=partial(_tooz, redis_url))
TOOZ_ZOOKEEPER_LOCK = LockImplementation(
    name=TOOZ_ZOOKEEPER, make=partial(_tooz, lambda: f"kazoo://{zookeeper_hosts()}"), chunk_s=0.1
)
KAZOO_LOCK = LockImplementation(name=KAZOO, make=_kazoo, chunk_s=0.1)
ADVISORY_LOCK = LockImplementation(name=PGLOCK, make=_pglock)
