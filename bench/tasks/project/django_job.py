"""The job as a Django task."""

from functools import partial

from bench.tasks.project import record
from coordination.django_tasks import enqueue_many
from coordination.django_tasks.framework import task


@task
def job(sent_at: float) -> None:
    """Record the start."""
    record(sent_at)


enqueue = job.enqueue
enqueue_batch = partial(enqueue_many, job)
