"""A hundred asyncio tasks that request one lock at once. An agent loads this module."""

import asyncio
import secrets
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial

from bench.harness.addresses import redis_url
from bench.harness.chunks import Case, Chunk
from bench.locks.case_names import (
    ASYNC_CONCORD,
    ASYNC_POTTERY,
    ASYNC_REDIS_PY,
    ASYNC_REDIS_PY_1MS,
)
from bench.locks.implementation import LEASE_S, WAIT_S

WAITERS = 100
HOLD_S = 0.001

Hold = Callable[[str], AbstractAsyncContextManager[object]]


class Waiters:
    """Runs one round per chunk, in which every task acquires the lock once."""

    chunk_s = 0.0

    def __init__(self, name: str, make: Callable[[], Hold]) -> None:
        self.name = name
        self._make = make
        self._hold: Hold | None = None
        # Async clients are bound to their event loop, so all rounds share one.
        self._runner = asyncio.Runner()

    def run(self, seconds: float) -> Chunk:
        return self._runner.run(self._round())

    def repeat(self, operations: int) -> int:
        """Run one round, regardless of `operations`."""
        return len(self.run(0).latencies)

    async def _round(self) -> Chunk:
        if self._hold is None:
            self._hold = self._make()
        visit = _Visit(self._hold, f"bench:{secrets.token_hex(6)}")
        cpu, started = time.process_time(), time.perf_counter()
        waits = await asyncio.gather(*(visit() for _ in range(WAITERS)))
        return Chunk(
            latencies=tuple(waits),
            elapsed=time.perf_counter() - started,
            cpu=time.process_time() - cpu,
            violations=visit.violations,
        )


class _Visit:
    """The work of one task: acquire the lock, hold it briefly, and return the wait."""

    def __init__(self, hold: Hold, lock: str) -> None:
        self._hold = hold
        self._lock = lock
        self._inside = 0
        self.violations = 0

    async def __call__(self) -> float:
        requested = time.perf_counter()
        async with self._hold(self._lock):
            waited = time.perf_counter() - requested
            self.violations += self._inside > 0
            self._inside += 1
            await asyncio.sleep(HOLD_S)
            self._inside -= 1
        return waited


def cases() -> list[Case]:
    """Return a case for every implementation with an async API."""
    return [
        Waiters(ASYNC_CONCORD, _concord),
        Waiters(ASYNC_REDIS_PY, partial(_redis_py, 0.1)),
        Waiters(ASYNC_REDIS_PY_1MS, partial(_redis_py, 0.001)),
        Waiters(ASYNC_POTTERY, _pottery),
    ]


def _concord() -> Hold:
    from coordination import lock

    return partial(lock, ttl=LEASE_S, wait=WAIT_S, using="redis")


def _redis_py(sleep_s: float) -> Hold:
    from redis.asyncio import Redis

    return partial(Redis.from_url(redis_url()).lock, timeout=LEASE_S, sleep=sleep_s)


def _pottery() -> Hold:
    from pottery import AIORedlock
    from redis.asyncio import Redis

    client = Redis.from_url(redis_url())
    return lambda name: AIORedlock(key=name, masters={client}, auto_release_time=LEASE_S)
