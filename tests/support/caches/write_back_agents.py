"""Forked processes that write to a cache or flush it until they are killed."""

import os
import random
import signal
import threading
from collections.abc import Callable
from pathlib import Path

from django.db import connections

from coordination.base.observer.polling_loop import PollIntervals, run_loop
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.client.write_back.flusher import Flusher
from coordination.exceptions import CoordinationError
from tests.support.runtime.forked_child import fork
from tests.support.shop.fixtures import row
from tests.support.waiting import pass_time

KEYS = 12


class WriteBackAgent:
    """A child process that runs until it gets a signal."""

    def __init__(self, work: Callable[[], object]) -> None:
        # The child must not share its parent's connections.
        connections.close_all()
        self.pid = fork(lambda: bool(work()) or True)

    def send(self, number: int) -> None:
        os.kill(self.pid, number)

    @property
    def is_stopped(self) -> bool:
        """Whether the process is frozen. This lags slightly behind SIGSTOP."""
        state = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[0]
        return state == "T"

    def end(self, number: int = signal.SIGKILL) -> None:
        """Signal the child and wait for it to exit."""
        self.send(signal.SIGCONT)
        self.send(number)
        os.waitpid(self.pid, 0)


def write_work(cache: WriteBackCache, log: Path, *, first: int) -> Callable[[], None]:
    """Return a child's workload that writes increasing numbers and logs each acknowledged write."""

    def work() -> None:
        rng, number = random.Random(first), first
        with log.open("a", buffering=1) as file:
            while True:
                number += 1
                key = rng.randrange(KEYS)
                try:
                    cache.set(f"product:{key}", row(stock=number))
                except CoordinationError:
                    continue
                file.write(f"{key} {number}\n")
                pass_time(0.0005)

    return work


def flush_work(cache: WriteBackCache) -> Callable[[], None]:
    """Return a child's workload that flushes until SIGTERM, retrying through outages."""

    def work() -> None:
        stop = threading.Event()
        signal.signal(signal.SIGTERM, lambda *_: stop.set())
        flusher = Flusher(cache.tiers.journal, cache.tiers.source_adapter)
        run_loop(
            "flusher", flusher.step, intervals=PollIntervals(busy_s=0.002, idle_s=0.01), stop=stop
        )
        flusher.leave()

    return work


def acknowledged(log: Path) -> dict[int, int]:
    """Return the last acknowledged number of each key."""
    lines = log.read_text().splitlines() if log.exists() else []
    return {int(key): int(number) for key, number in (line.split() for line in lines)}
