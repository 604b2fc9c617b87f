"""The job as a Django task."""

from bench.tasks.project import record
from coordination.django_tasks.framework import task


@task
def job(sent_at: float) -> None:
    """Record the start."""
    record(sent_at)


enqueue = job.enqueue
