"""Cases that repeat one cache call in one process. An agent loads this module."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from bench.caches import case_names
from bench.caches.concord import InvalidationLatency
from bench.caches.groups import groups
from bench.caches.implementation import CacheImplementation
from bench.caches.stampede import stampedes
from bench.caches.write_back_flush import JournalFlush, upserting
from bench.harness.chunks import Case, Chunk
from bench.harness.threaded_case import ThreadedCase


class Steady:
    """Repeats one cache call in one thread."""

    def __init__(self, implementation: CacheImplementation) -> None:
        self.name = implementation.name
        self.chunk_s = implementation.chunk_s
        self._implementation = implementation
        self._crew: ThreadedCase | None = None

    def run(self, seconds: float) -> Chunk:
        return replace(self._ready().run(seconds), each=self._implementation.each)

    def repeat(self, operations: int) -> int:
        return self._ready().repeat(operations) * self._implementation.each

    def _ready(self) -> ThreadedCase:
        if self._crew is None:
            operation: Callable[[], Any] = self._implementation.make()
            self._crew = ThreadedCase(self.name, lambda *_: operation, chunk_s=self.chunk_s)
        return self._crew


def cases(group: str) -> list[Case]:
    """Return the cases of a group of implementations, or of flush, stampede or invalidation."""
    if group == "flush":
        return [Steady(CacheImplementation(name=case_names.UPSERT, make=upserting)), JournalFlush()]
    if group == "stampede":
        return list(stampedes())
    return (
        [InvalidationLatency()]
        if group == "invalidation"
        else [Steady(implementation) for implementation in groups()[group]]
    )
