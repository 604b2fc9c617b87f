"""Forked processes that read and write one cache, optionally losing notifications."""

import json
import multiprocessing
import os
import random
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.backends.write_notify import WriteNotifyCache
from coordination.exceptions import CoordinationError
from tests.support.runtime.forked_child import fork
from tests.support.waiting import pass_time


@dataclass(frozen=True, slots=True)
class SharedCacheSettings:
    """The settings of a cache that several processes share."""

    location: str
    prefix: str
    protocol: int = 2
    message_loss: float = 0.0
    """The fraction of messages that each process loses."""
    options: Mapping[str, Any] | None = None

    def open(self) -> CoherentCache:
        """Open the cache in the current process."""
        options = {"PROTOCOL": self.protocol, **(self.options or {})}
        cache = WriteNotifyCache(self.location, {"KEY_PREFIX": self.prefix, "OPTIONS": options})
        if self.message_loss:
            drop_messages(cache, self.message_loss)
        return cache


def drop_messages(cache: CoherentCache, share: float) -> None:
    """Make this process drop a fraction of its Pub/Sub messages."""
    listener, rng = cache.tiers.listener, random.Random(os.getpid())
    handle_message = listener.handle_message

    def lossy(message: bytes) -> None:
        if rng.random() >= share:
            handle_message(message)

    listener.handle_message = lossy  # type: ignore[method-assign]


@dataclass(slots=True)
class CacheAgent:
    """A child process and its result file."""

    pid: int
    result_file: Path

    def result(self) -> Any:
        """Wait for the child to exit and return its result."""
        _, status = os.waitpid(self.pid, 0)
        assert status == 0
        return json.loads(self.result_file.read_text())


def start(folder: Path, number: int, work: Callable[[], Any]) -> CacheAgent:
    """Fork a child that runs `work` and saves the result."""
    found = folder / f"agent-{number}"

    def child() -> bool:
        found.write_text(json.dumps(work()))
        return True

    return CacheAgent(fork(child), found)


def read_write_work(
    settings: SharedCacheSettings, keys: Sequence[str], *, seconds: float, processes: int
) -> Callable[[], list[list[Any]]]:
    """Return a child's workload that reads and writes, then reports each key's local and Redis
    value.
    """
    writes_done = multiprocessing.get_context("fork").Barrier(processes)

    def work() -> list[list[Any]]:
        cache, rng = settings.open(), random.Random(os.getpid())
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            key = rng.choice(keys)
            if rng.random() < 0.2:
                cache.set(key, f"{os.getpid()} {time.monotonic()}")
            else:
                cache.get(key)
        writes_done.wait(60)
        # Let the staleness bound pass.
        pass_time(1.0)
        found = [[key, cache.get(key)] for key in keys]
        with cache.reading("linearizable"):
            return [[key, here, cache.get(key)] for key, here in found]

    return work


def write_work(
    settings: SharedCacheSettings, keys: Sequence[str], *, seconds: float
) -> Callable[[], list[list[Any]]]:
    """Return a child's workload that writes and reports each write's key, version and return
    time.
    """

    def work() -> list[list[Any]]:
        values, records = settings.open().tiers.values, []
        rng, until = random.Random(os.getpid()), time.monotonic() + seconds
        while time.monotonic() < until:
            key = rng.choice(keys)
            name = f"{settings.prefix}:1:{key}".encode()
            try:
                version = values.write(name, b"1", ttl_ms=60_000, send_value=rng.random() < 0.5)
            except CoordinationError:
                continue
            assert version is not None
            records.append([key, version.number, time.monotonic()])
            pass_time(0.0005)
        return records

    return work


def read_work(
    settings: SharedCacheSettings, keys: Sequence[str], *, seconds: float, busy: bool = False
) -> Callable[[], list[list[Any]]]:
    """Return a child's workload that reads and reports each version and when it was known to be
    current.
    """

    def work() -> list[list[Any]]:
        cache, records = settings.open(), []
        rng, until = random.Random(os.getpid()), time.monotonic() + seconds
        if busy:
            threading.Thread(target=_compute, args=(until,), daemon=True).start()
        while time.monotonic() < until:
            key = rng.choice(keys)
            try:
                entry = cache.get_entry(key)
            except CoordinationError:
                continue
            if entry is not None:
                records.append([key, entry.version, entry.read_at - entry.bound, entry.bound])
        return records

    return work


def _compute(until: float) -> None:
    total = 0
    while time.monotonic() < until:
        total += sum(range(1_000))
