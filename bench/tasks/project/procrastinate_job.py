"""The job as a Procrastinate task."""

from procrastinate.contrib.django import app

from bench.tasks.project import record

_job = app.task(name="job")(record)


def enqueue(sent_at: float) -> None:
    """Defer the job."""
    _job.defer(sent_at=sent_at)
