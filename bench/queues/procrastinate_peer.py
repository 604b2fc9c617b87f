"""The procrastinate case: one worker runs 10 jobs at once and deletes the finished ones."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import psycopg

from bench.harness.addresses import postgresql_url
from bench.queues.implementation import WAIT_S, Progress, Publish

CONCURRENCY = 10


def create_tables() -> None:
    """Create procrastinate's schema in the project's database."""
    app = _app("SyncPsycopgConnector")
    with app.open():
        app.schema_manager.apply_schema()


def publisher(name: str) -> Publish:
    """Return a function that publishes a batch in one statement."""
    app = _app("SyncPsycopgConnector")
    app.open()
    jobs = app.task(lambda body: None, name="bench.work").configure(queue=name)

    def publish(bodies: Sequence[str]) -> None:
        if len(bodies) == 1:
            jobs.defer(body=bodies[0])
        else:
            jobs.batch_defer(*({"body": body} for body in bodies))

    return publish


def consume(name: str, progress: Progress) -> None:
    """Run a worker until all messages have been consumed."""
    asyncio.run(_consuming(name, progress))


async def _consuming(name: str, progress: Progress) -> None:
    app = _app("PsycopgConnector")

    async def work(body: str) -> None:
        progress.received([body])

    app.task(work, name="bench.work")
    async with app.open_async():
        worker = asyncio.create_task(
            app.run_worker_async(
                queues=[name],
                concurrency=CONCURRENCY,
                install_signal_handlers=False,
                delete_jobs="successful",
            )
        )
        await asyncio.to_thread(progress.ready)
        while not progress.complete:  # noqa: ASYNC110 - the state is set by another process
            await asyncio.sleep(WAIT_S)
        worker.cancel()
        with suppress(asyncio.CancelledError):
            await worker


def left(name: str) -> int:
    """Return the number of unfinished jobs in the queue."""
    with psycopg.connect(postgresql_url(), autocommit=True) as connection:
        row = connection.execute(
            "SELECT count(*) FROM procrastinate_jobs WHERE queue_name = %s", (name,)
        ).fetchone()
    assert row is not None
    return int(row[0])


def _app(connector: str) -> Any:
    import procrastinate

    made = getattr(procrastinate, connector)(conninfo=postgresql_url())
    return procrastinate.App(connector=made)
