"""Late tasks that Celery itself returns to the broker, after a time limit and after a rejection."""

from pathlib import Path

from celery.exceptions import Reject

from tests.support.celery_outbox.comparison.steps import Phase, step, succeeds
from tests.support.celery_outbox.comparison.tasks import declare, work


def fail_once(task, *, key):
    is_first = not Path(key).exists()
    Path(key).touch()
    result = work(task, 1, key=key, gate="never" if is_first and "limit" in key else None)
    if is_first:
        raise Reject(requeue=True)
    return result


returned = declare("returned", fail_once, acks_late=True, acks_on_failure_or_timeout=False)


@step(Phase.LIMITED)
def returned_by_celery():
    returned.apply_async(kwargs={"key": "after its limit"}, time_limit=2, priority=7)
    returned.delay(key="after a rejection")
    return dict.fromkeys(["after its limit", "after a rejection"], succeeds(1, starts=2))
