"""Requests that read the cache. After a request's start, Concord checks its copies with Redis."""

from collections.abc import Callable
from functools import partial

from django.core.cache.backends.base import BaseCache
from django.core.signals import request_started

from bench.caches import case_names, concord, peers
from bench.caches.implementation import KEY, CacheImplementation, value


def _requesting(make: Callable[[], BaseCache], reads: int) -> Callable[[], None]:
    cache, keys = make(), [f"{KEY}:{number}" for number in range(reads)]
    cache.set_many(dict.fromkeys(keys, value()))

    def request() -> None:
        request_started.send(sender=None)
        for key in keys:
            cache.get(key)

    return request


def implementations(reads: int) -> list[CacheImplementation]:
    """Return a request with this many reads, on django-redis and on Concord."""
    caches = {case_names.DJANGO_REDIS: peers.django_redis, case_names.CONCORD: concord.open_cache}
    return [
        CacheImplementation(name=name, make=partial(_requesting, make, reads))
        for name, make in caches.items()
    ]
