"""Cache stampedes: many threads request a missing value that is slow to compute."""

import asyncio
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from multiprocessing import Pipe
from multiprocessing.connection import Connection

from django.core.cache.backends.base import BaseCache

from bench.caches import case_names, peers
from bench.caches.implementation import value
from bench.harness.addresses import redis_url
from bench.harness.chunks import Chunk
from coordination.caches import WriteNotifyCache

PROCESSES, THREADS = 4, 8
COMPUTING_S = 0.02
TTL_S = 60

Fetch = Callable[[str], int]
"""Requests a key from many threads at once and returns how often its value was computed."""


class Stampede:
    """Measures the time until all threads have the value, and counts redundant computations."""

    chunk_s = 0.2

    def __init__(self, name: str, make: Callable[[], Fetch]) -> None:
        self.name = name
        self._make = make
        self._keys = count()
        self._clients: list[Connection] = []

    def run(self, seconds: float) -> Chunk:
        self._clients = self._clients or [_fork(self._make) for _ in range(PROCESSES)]
        latencies: list[float] = []
        computed = 0
        while not latencies or sum(latencies) < seconds:
            key = f"stampede:{id(self)}:{next(self._keys)}"  # caches may share a database
            started = time.perf_counter()
            for client in self._clients:
                client.send(key)
            computed += sum(client.recv() for client in self._clients)
            latencies.append(time.perf_counter() - started)
        return Chunk(
            latencies=tuple(latencies),
            elapsed=sum(latencies),
            cpu=0.0,
            violations=computed - len(latencies),
        )

    def repeat(self, operations: int) -> int:
        return sum(self.run(0).operations for _ in range(operations))


def _fork(make: Callable[[], Fetch]) -> Connection:
    """Fork a process that requests the keys it is sent. It exits with this process."""
    ours, theirs = Pipe()
    parent = os.getpid()
    if os.fork():
        theirs.close()
        return ours
    try:
        ours.close()
        fetch = make()
        while os.getppid() == parent:
            if theirs.poll(0.5):
                theirs.send(fetch(theirs.recv()))
    finally:
        os._exit(0)


def _threads(make: Callable[[], BaseCache]) -> Fetch:
    cache, pool = make(), ThreadPoolExecutor(THREADS)

    def fetch(key: str) -> int:
        computed: list[None] = []

        def compute() -> object:
            computed.append(None)
            time.sleep(COMPUTING_S)
            return value()

        list(pool.map(lambda _: cache.get_or_set(key, compute, TTL_S), range(THREADS)))
        return len(computed)

    return fetch


def _cashews() -> Fetch:
    from cashews import Cache

    loop, cache = asyncio.new_event_loop(), Cache()
    cache.setup(f"{redis_url(2)}?protocol=2")
    computed: list[str] = []

    @cache(ttl=TTL_S, key="{key}", lock=True)
    async def compute(key: str) -> object:
        computed.append(key)
        await asyncio.sleep(COMPUTING_S)
        return value()

    async def several(key: str) -> None:
        await asyncio.gather(*(compute(key) for _ in range(THREADS)))

    def fetch(key: str) -> int:
        computed.clear()
        loop.run_until_complete(several(key))
        return len(computed)

    return fetch


def _concord() -> BaseCache:
    return WriteNotifyCache(redis_url(2), {"KEY_PREFIX": "stampede"})


def stampedes() -> list[Stampede]:
    """Return one case per cache."""
    return [
        Stampede(case_names.CORE_REDIS, partial(_threads, peers.core)),
        Stampede(case_names.DJANGO_REDIS, partial(_threads, peers.django_redis)),
        Stampede(case_names.CASHEWS_LOCK, _cashews),
        Stampede(case_names.CONCORD, partial(_threads, _concord)),
    ]
