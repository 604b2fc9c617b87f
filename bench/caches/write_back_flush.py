"""The speed of flushing a write-back cache to the database, beside one upsert per row."""

import itertools
import time
from collections.abc import Callable
from typing import Any, ClassVar

from django.db import connections

from bench.caches import case_names
from bench.harness.addresses import redis_url
from bench.harness.chunks import Chunk
from bench.orm_rows import BlockRow
from bench.rows import ROWS
from coordination.caches import ModelSource, WriteBackCache
from coordination.caches.client.write_back.flusher import Flusher

UPSERT = """
INSERT INTO bench_row (id, value) VALUES (%s, %s)
ON CONFLICT (id) DO UPDATE SET value = excluded.value
"""


class RowSource(ModelSource):
    """The cache source for all benchmark rows."""

    model: ClassVar = BlockRow
    key = "row:{id}"
    fields = ("value",)


class JournalFlush:
    """Measures reading a journal from Redis, writing it to the database and acknowledging it."""

    name = case_names.FLUSH
    chunk_s = 0.2

    def __init__(self) -> None:
        options = {"SOURCE": RowSource, "DURABILITY": "memory"}
        self._cache = WriteBackCache(redis_url(2), {"KEY_PREFIX": "flush", "OPTIONS": options})
        self._flusher = Flusher(self._cache.tiers.journal, self._cache.tiers.source_adapter)
        self._turns = itertools.count()

    def run(self, seconds: float) -> Chunk:
        return self._run(lambda elapsed, _: elapsed < seconds)

    def repeat(self, operations: int) -> int:
        return self._run(lambda _, done: done * ROWS < operations).operations

    def _run(self, should_continue: Callable[[float, int], bool]) -> Chunk:
        latencies: list[float] = []
        cpu = 0.0
        while not latencies or should_continue(sum(latencies), len(latencies)):
            turn = next(self._turns)
            rows = {f"row:{row}": {"value": turn} for row in range(1, ROWS + 1)}
            self._cache.set_many(rows)
            used, started = time.process_time(), time.perf_counter()
            while self._flusher.step():
                pass
            latencies.append(time.perf_counter() - started)
            cpu += time.process_time() - used
        return Chunk(latencies=tuple(latencies), elapsed=sum(latencies), cpu=cpu, each=ROWS)


def upserting() -> Callable[[], Any]:
    """Return an operation that upserts one row in its own transaction."""
    turns = itertools.count()

    def upsert() -> None:
        turn = next(turns)
        row = 1 + turn % ROWS
        with connections["default"].cursor() as cursor:
            cursor.execute(UPSERT, [row, turn])

    return upsert
