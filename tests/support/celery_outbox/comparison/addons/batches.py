"""celery-batches: the worker collects messages, and calls the task with a list of them."""

from celery_batches import Batches

from tests.support.celery_outbox.comparison.journal import record
from tests.support.celery_outbox.comparison.steps import step, succeeds
from tests.support.celery_outbox.comparison.tasks import app, declare

SIZE = 2


def count(_task, requests):
    for request in requests:
        record("start", request.id, kwargs=request.kwargs)
        app.backend.mark_as_done(request.id, len(requests))


# Only a full batch runs, so that both runs have the same ones.
early = declare("batched", count, base=Batches, flush_every=SIZE, flush_interval=600)
late = declare(
    "batched_late", count, base=Batches, flush_every=SIZE, flush_interval=600, acks_late=True
)


@step()
def batches(key):
    calls = {f"{key} {task.name} {n}": task for task in (early, late) for n in range(SIZE)}
    for each, task in calls.items():
        task.delay(key=each)
    return dict.fromkeys(calls, succeeds(SIZE))
