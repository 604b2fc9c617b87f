"""The job for pgqueuer, which has no Django integration. Running the module starts its worker."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import asyncpg
import uvloop
from django.db import connection
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver, SyncPsycopgDriver
from pgqueuer.queries import SyncQueries

from bench.tasks.project import record

_queries: list[Any] = []


def enqueue(sent_at: float) -> None:
    """Enqueue on Django's connection."""
    if not _queries:
        connection.ensure_connection()
        _queries.append(SyncQueries(SyncPsycopgDriver(connection.connection)))
    _queries[0].enqueue("job", repr(sent_at).encode())


async def _work() -> None:
    loop, threads = asyncio.get_running_loop(), ThreadPoolExecutor(4)
    worker = PgQueuer(AsyncpgDriver(await asyncpg.connect(os.environ["DATABASE_URL"])))

    async def run(job: Any) -> None:
        await loop.run_in_executor(threads, record, float(job.payload))

    worker.entrypoint("job")(run)
    await worker.run()


if __name__ == "__main__":
    uvloop.run(_work())
