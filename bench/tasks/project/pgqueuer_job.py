"""The job for pgqueuer, which has no Django integration. Running the module starts its worker."""

import asyncio
import json
import os
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import asyncpg
import uvloop
from django.db import connection
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver, SyncPsycopgDriver
from pgqueuer.queries import SyncQueries

from bench.tasks.project import QUEUES, RESULT, SHAPE, THREADS, record

_queries: list[Any] = []


def _connected() -> Any:
    if not _queries:
        connection.ensure_connection()
        _queries.append(SyncQueries(SyncPsycopgDriver(connection.connection)))
    return _queries[0]


def enqueue(sent_at: float) -> None:
    """Enqueue on Django's connection."""
    _connected().enqueue(QUEUES[0], repr(sent_at).encode())


def enqueue_batch(calls: Iterable[dict[str, float]]) -> None:
    """Enqueue the jobs with one call, a hundred in each queue in turn."""
    payloads = [repr(call["sent_at"]).encode() for call in calls]
    names = [QUEUES[number // 100 % len(QUEUES)] for number in range(len(payloads))]
    _connected().enqueue(names, payloads, [0] * len(payloads))


async def _work() -> None:
    loop, threads = asyncio.get_running_loop(), ThreadPoolExecutor(THREADS)
    url = os.environ["DATABASE_URL"]
    worker = PgQueuer(AsyncpgDriver(await asyncpg.connect(url)))
    results = await asyncpg.create_pool(url, min_size=THREADS if RESULT else 0, max_size=THREADS)

    async def run(job: Any) -> None:
        if SHAPE.get("is_async"):
            record(float(job.payload))
        else:
            await loop.run_in_executor(threads, record, float(job.payload))
        if RESULT:  # pgqueuer stores no return values
            await results.execute("INSERT INTO results VALUES ($1, $2)", job.id, json.dumps(RESULT))

    for name in QUEUES:
        worker.entrypoint(name)(run)
    await worker.run()


if __name__ == "__main__":
    uvloop.run(_work())
