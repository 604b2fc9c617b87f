"""The job as a Django task."""

from collections.abc import Iterable
from itertools import batched, cycle
from typing import Any

from bench.tasks.project import QUEUES, RESULT, SHAPE, record
from coordination.django_tasks.framework import task, task_finished


@task
def job(sent_at: float) -> list[dict[str, Any]] | None:
    """Record the start."""
    record(sent_at)
    return RESULT or None


@task
async def async_job(sent_at: float) -> None:
    """Record the start."""
    record(sent_at)


if SHAPE.get("has_receiver"):
    task_finished.connect(lambda **_: None, weak=False)

enqueue = job.enqueue


def enqueue_batch(calls: Iterable[dict[str, float]]) -> None:
    """Enqueue the jobs with one call, or with several queues, a hundred in each in turn."""
    # This needs Concord's app, which django-tasks-db's project lacks.
    from coordination.django_tasks import enqueue_many

    chosen: Any = async_job if SHAPE.get("is_async") else job
    parts = batched(calls, 100, strict=False) if QUEUES[1:] else [calls]
    for part, name in zip(parts, cycle(QUEUES)):
        enqueue_many(chosen.using(queue_name=name), part)
