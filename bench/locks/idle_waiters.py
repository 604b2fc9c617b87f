"""A thousand threads that wait for held locks. An agent loads this module."""

import gc
import secrets
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from bench.harness.chunks import Case, CaseFailed, Chunk
from bench.system.readings import cpu_s

WAITERS = 1_000
WAIT_S = 120
SETTLE_S = 1.0
STACK_BYTES = 512 * 1024


class IdleWaiters:
    """Measures the CPU time of this process and of the store's server while the threads wait."""

    chunk_s = 0.0

    def __init__(self, store: str, using: str, *, names: int, server_pid: int | None) -> None:
        self.name = f"Concord, {store}, {'one name' if names == 1 else f'{names:,} names'}"
        self._using, self._names, self._server_pid = using, names, server_pid

    def run(self, seconds: float) -> Chunk:
        from coordination import lock

        def wait(name: str) -> None:
            with lock(name, wait=WAIT_S, using=self._using):
                pass

        names = [f"bench:{secrets.token_hex(6)}" for _ in range(self._names)]
        locks = [lock(name, ttl=WAIT_S, renew=False, using=self._using) for name in names]
        for each in locks:
            each.acquire()
        threading.stack_size(STACK_BYTES)
        with ThreadPoolExecutor(WAITERS) as threads:
            waits = [threads.submit(wait, names[number % len(names)]) for number in range(WAITERS)]
            while sum(len(each.info().waiters) for each in locks) < WAITERS:
                if any(each.done() for each in waits):
                    break
                time.sleep(SETTLE_S / 4)
            gc.collect()  # starting the threads has made a full collection due
            time.sleep(SETTLE_S)
            cpu = self._cpu_s()
            time.sleep(seconds)
            cpu = self._cpu_s() - cpu
            for each in locks:
                each.release()
        if errors := [error for each in waits if (error := each.exception())]:
            raise CaseFailed(f"{len(errors)} waiters failed: {errors[0]}")
        return Chunk(latencies=(seconds,), elapsed=seconds, cpu=cpu)

    def repeat(self, operations: int) -> int:
        """Run one round, regardless of `operations`."""
        return self.run(SETTLE_S).operations

    def _cpu_s(self) -> float:
        server_s = 0.0 if self._server_pid is None else cpu_s(self._server_pid)
        return time.process_time() + server_s


def cases(redis_pid: str, postgresql_pid: str) -> list[Case]:
    """Return the cases of each store: all threads wait for one lock, or each for its own."""
    stores = (
        ("Redis", "redis", int(redis_pid)),
        ("PostgreSQL", "database", int(postgresql_pid)),
        ("SQLite", "sqlite", None),
    )
    return [
        IdleWaiters(store, using, names=names, server_pid=pid)
        for store, using, pid in stores
        for names in (1, WAITERS)
    ]
