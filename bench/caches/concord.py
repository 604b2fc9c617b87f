"""Concord's write-notify cache."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from multiprocessing import Pipe
from typing import Any

from bench.caches import case_names
from bench.caches.implementation import CALLS_PER_SAMPLE, KEY, CacheImplementation, value
from bench.caches.peers import TTL_S, repeated
from bench.harness.addresses import redis_url
from bench.harness.chunks import Chunk
from coordination.caches import WriteNotifyCache

PAUSE_S = 0.001
"""The pause between writes, so that invalidation latency is measured on an idle machine."""


def open_cache(**options: Any) -> WriteNotifyCache:
    """Return a cache with these options."""
    # Use one prefix per set of options, so that no cache receives another's invalidations.
    name = "-".join(["bench", *map(str, options.values())]).lower()
    return WriteNotifyCache(redis_url(2), {"KEY_PREFIX": name, "OPTIONS": options})


def _reading() -> Callable[[], Any]:
    cache = open_cache()
    cache.set(KEY, value())
    return repeated(partial(cache.get, KEY))


def _writing(**options: Any) -> Callable[[], Any]:
    cache = open_cache(**options)
    # The first read starts the listener thread, which then receives every write.
    cache.get(KEY)
    return partial(cache.set, KEY, value(), TTL_S)


class InvalidationLatency:
    """Measures the time from calling `set` until another process has received the invalidation."""

    name = case_names.INVALIDATION
    chunk_s = 0.1

    def __init__(self) -> None:
        self._cache = open_cache()
        self._arrivals: Any = None

    def run(self, seconds: float) -> Chunk:
        return self._run(lambda start, _: time.perf_counter() - start < seconds)

    def repeat(self, operations: int) -> int:
        return self._run(lambda _, done: done < operations).operations

    def _run(self, should_continue: Callable[[float, int], bool]) -> Chunk:
        if self._arrivals is None:
            self._arrivals = _listen()
        latencies: list[float] = []
        cpu, start = time.process_time(), time.perf_counter()
        while not latencies or should_continue(start, len(latencies)):
            started = time.monotonic()
            self._cache.set(KEY, value(), TTL_S)
            latencies.append(self._arrivals.recv() - started)
            time.sleep(PAUSE_S)
        elapsed, used = sum(latencies), time.process_time() - cpu
        return Chunk(latencies=tuple(latencies), elapsed=elapsed, cpu=used)


def _listen() -> Any:
    """Fork a process that holds a local copy and reports when each invalidation arrives."""
    ours, theirs = Pipe(duplex=False)
    if os.fork():
        theirs.close()
        ours.recv()
        return ours
    ours.close()
    cache = open_cache()
    with _reporting_arrivals(cache, theirs):
        while cache.tiers.near.fresh_at < 0:
            cache.get(KEY)
            time.sleep(0.01)
        theirs.send("ready")
        # Exit when the parent does.
        while os.getppid() != 1:
            time.sleep(0.2)
    os._exit(0)


@contextmanager
def _reporting_arrivals(cache: WriteNotifyCache, arrivals: Any) -> Iterator[None]:
    near = cache.tiers.near
    apply_change = near.apply_change

    def report(change: Any) -> None:
        apply_change(change)
        arrivals.send(time.monotonic())

    near.apply_change = report  # type: ignore[method-assign]
    yield


READ = CacheImplementation(name=case_names.CONCORD, make=_reading, each=CALLS_PER_SAMPLE)
WRITE = CacheImplementation(name=case_names.CONCORD, make=_writing)
WRITE_WITHOUT_COPIES = CacheImplementation(
    name=case_names.NO_COPIES, make=partial(_writing, MAX_STALENESS=0)
)
