"""The cases of other Redis locks. Each has a lease and checks the owner."""

from functools import partial
from typing import Any

import redis

from bench.harness.addresses import redis_url
from bench.locks.case_names import (
    DJANGO_REDIS,
    POTTERY,
    REDIS_LOCK,
    REDIS_PY,
    REDIS_PY_1MS,
    SHERLOCK,
)
from bench.locks.implementation import LEASE_S, WAIT_S, Hold, LockImplementation


def _client() -> redis.Redis:
    return redis.Redis.from_url(redis_url())


def _redis_py(sleep_s: float) -> Hold:
    return partial(_client().lock, timeout=LEASE_S, sleep=sleep_s)


def _redis_lock() -> Hold:
    from redis_lock import Lock

    return partial(Lock, _client(), expire=LEASE_S)


def _sherlock() -> Hold:
    from sherlock import RedisLock

    return partial(RedisLock, client=_client(), expire=LEASE_S, timeout=WAIT_S)


def _django_redis() -> Hold:
    from django.conf import settings
    from django_redis.cache import RedisCache

    store: Any = RedisCache(settings.CACHES["default"]["LOCATION"], {})
    return partial(store.lock, timeout=LEASE_S)


def _pottery() -> Hold:
    from pottery import Redlock

    client = _client()
    return lambda name: Redlock(key=name, masters={client}, auto_release_time=LEASE_S)


WITHOUT_THREADS = (
    LockImplementation(name=REDIS_PY, make=partial(_redis_py, 0.1)),
    LockImplementation(name=REDIS_PY_1MS, make=partial(_redis_py, 0.001)),
    LockImplementation(name=REDIS_LOCK, make=_redis_lock),
    LockImplementation(name=SHERLOCK, make=_sherlock),
    LockImplementation(name=DJANGO_REDIS, make=_django_redis),
)
POTTERY_LOCK = LockImplementation(name=POTTERY, make=_pottery)
