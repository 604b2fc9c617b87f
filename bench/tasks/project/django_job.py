"""The job as a Django task."""

from collections.abc import Iterable

from bench.tasks.project import record
from coordination.django_tasks.framework import task


@task
def job(sent_at: float) -> None:
    """Record the start."""
    record(sent_at)


enqueue = job.enqueue


def enqueue_batch(calls: Iterable[dict[str, float]]) -> None:
    """Enqueue the jobs with one call."""
    # This needs Concord's app, which django-tasks-db's project lacks.
    from coordination.django_tasks import enqueue_many

    enqueue_many(job, calls)
