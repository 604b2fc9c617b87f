"""The cases of other Python caches."""

import asyncio
import pickle
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import redis
from django.core.cache.backends.base import BaseCache
from django.core.cache.backends.locmem import LocMemCache
from django.core.cache.backends.redis import RedisCache
from django_redis.cache import RedisCache as DjangoRedisCache

from bench.caches import case_names
from bench.caches.implementation import CALLS_PER_SAMPLE, KEY, CacheImplementation, value
from bench.harness.addresses import redis_url

TTL_S = 300


def repeated(call: Callable[[], Any]) -> Callable[[], None]:
    """Return an operation that makes the call `CALLS_PER_SAMPLE` times."""

    def operation() -> None:
        for _ in range(CALLS_PER_SAMPLE):
            call()

    return operation


def _dict() -> Callable[[], Any]:
    return repeated(partial({KEY: value()}.get, KEY))


def _reading(make: Callable[[], BaseCache], *, local: bool = False) -> Callable[[], Any]:
    cache = make()
    cache.set(KEY, value())
    read = partial(cache.get, KEY)
    return repeated(read) if local else read


def _writing(make: Callable[[], BaseCache]) -> Callable[[], Any]:
    return partial(make().set, KEY, value(), TTL_S)


def core() -> BaseCache:
    """Return Django's built-in Redis cache."""
    return RedisCache(redis_url(2), {})


def django_redis() -> BaseCache:
    """Return a django-redis cache with its default options."""
    return DjangoRedisCache(redis_url(2), {"OPTIONS": {}})


def _redis_py() -> Callable[[], Any]:
    client, written = redis.Redis.from_url(redis_url(2)), value()
    return lambda: client.set(KEY, pickle.dumps(written, pickle.HIGHEST_PROTOCOL), ex=TTL_S)


def _cacheops() -> Any:
    from django.conf import settings

    settings.CACHEOPS_REDIS = redis_url(2)
    from cacheops.simple import cache

    return cache


def _read_cacheops() -> Callable[[], Any]:
    cache = _cacheops()
    cache.set(KEY, value(), timeout=TTL_S)
    return partial(cache.get, KEY)


def _write_cacheops() -> Callable[[], Any]:
    return partial(_cacheops().set, KEY, value(), timeout=TTL_S)


def _cashews(call: Callable[[Any], Awaitable[Any]], *, times: int = 1) -> Callable[[], Any]:
    from cashews import Cache

    loop, cache = asyncio.new_event_loop(), Cache()
    # With RESP3, redis-py's default, cashews would receive no invalidations.
    cache.setup(f"{redis_url(2)}?protocol=2", client_side=True)

    async def several() -> None:
        for _ in range(times):
            await call(cache)

    loop.run_until_complete(cache.set(KEY, value(), expire=TTL_S))
    return lambda: loop.run_until_complete(several())


READS_HERE = (
    CacheImplementation(name=case_names.DICT, make=_dict, each=CALLS_PER_SAMPLE),
    CacheImplementation(
        name=case_names.LOCMEM,
        make=partial(_reading, partial(LocMemCache, "bench", {}), local=True),
        each=CALLS_PER_SAMPLE,
    ),
)
READS = (
    CacheImplementation(name=case_names.DJANGO_REDIS, make=partial(_reading, django_redis)),
    CacheImplementation(name=case_names.CORE_REDIS, make=partial(_reading, core)),
    CacheImplementation(name=case_names.CACHEOPS, make=_read_cacheops),
)
READ_CASHEWS = CacheImplementation(
    name=case_names.CASHEWS,
    make=partial(_cashews, lambda cache: cache.get(KEY), times=100),
    each=100,
)
WRITES = (
    CacheImplementation(name=case_names.REDIS_PY, make=_redis_py),
    CacheImplementation(name=case_names.DJANGO_REDIS, make=partial(_writing, django_redis)),
    CacheImplementation(name=case_names.CORE_REDIS, make=partial(_writing, core)),
    CacheImplementation(name=case_names.CACHEOPS, make=_write_cacheops),
)
WRITE_CASHEWS = CacheImplementation(
    name=case_names.CASHEWS,
    make=partial(_cashews, lambda cache: cache.set(KEY, value(), expire=TTL_S)),
)
