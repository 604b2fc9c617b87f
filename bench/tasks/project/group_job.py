"""The job as a part of a group with a final step."""

from collections.abc import Iterable

from bench.tasks.project.django_job import job
from coordination.django_tasks import enqueue_many
from coordination.django_tasks.framework import task


@task
def finish(succeeded: int, failed: int) -> None:
    """Do nothing."""


def enqueue_batch(calls: Iterable[dict[str, float]]) -> None:
    """Enqueue the jobs and their final step."""
    enqueue_many(job, calls, then=finish)
