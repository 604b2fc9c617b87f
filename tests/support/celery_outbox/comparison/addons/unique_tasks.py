"""celery-once and celery-singleton, which lock at the call and unlock at the task's end."""

from contextlib import nullcontext
from pathlib import Path

from celery_once import QueueOnce
from celery_singleton import Singleton
from django.db import transaction

from tests.support.celery_outbox.comparison.steps import Phase, step, succeeds
from tests.support.celery_outbox.comparison.tasks import app, declare, work
from tests.support.celery_outbox.comparison.workload import wait_for_end

app.conf.ONCE = {
    "backend": "celery_once.backends.Redis",
    "settings": {"url": app.conf.result_backend},
}


def reindex(task, product, key, gate=None):
    return work(task, product, key=key, gate=gate)


UNIQUE = [
    declare("queue_once", reindex, base=QueueOnce, once={"graceful": True, "keys": ["product"]}),
    declare("singleton", reindex, base=Singleton, unique_on=["product"]),
]


@step(Phase.QUEUED)
def unique_tasks():
    """A duplicate that was sent would show as a task that no step expects."""
    expected = {}
    for task in UNIQUE:
        for context in (transaction.atomic, nullcontext):
            key = f"{task.name} in {context.__name__}"
            with context():
                task.delay(7, key=key, gate=key)
                task.delay(7, key=f"{key} duplicate")
            task.delay(7, key=f"{key} later duplicate")
            Path(key).touch()
            wait_for_end(key)
            expected[key] = succeeds(7)
    return expected
