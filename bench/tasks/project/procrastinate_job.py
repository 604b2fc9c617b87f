"""The job as a Procrastinate task."""

from collections.abc import Iterable

from procrastinate.contrib.django import app

from bench.tasks.project import record

_job = app.task(name="job")(record)


def enqueue(sent_at: float) -> None:
    """Defer the job."""
    _job.defer(sent_at=sent_at)


def enqueue_batch(calls: Iterable[dict[str, float]]) -> None:
    """Defer the jobs with one call."""
    _job.batch_defer(*calls)
