"""A Celery app for a worker with the gevent pool; run as a module, it sends that worker tasks."""

import json
from uuid import uuid4

import django
from celery import Celery, group
from django.conf import settings

django.setup()

import coordination as concord  # noqa: E402
from tests.support.runtime.steps import WAIT_S  # noqa: E402
from tests.support.setups.project import workout  # noqa: E402

REDIS_URL = settings.COORDINATION["STORES"]["redis"]["LOCATION"]
app = Celery(broker=REDIS_URL, backend=REDIS_URL, include=["coordination.tasks"])


@app.task(name="work_out")
def work_out():
    return workout.run([workout.locks, workout.counters, workout.queues])


if __name__ == "__main__":
    running = group(work_out.s() for _ in range(3)).delay()
    name = uuid4().hex
    with concord.distributed_transaction("order", deadline=2 * WAIT_S) as tx:
        tx.enlist("shop.write", note=f"{name}.a")
        tx.enlist("shop.write", note=f"{name}.b")
    assert tx.result(until="applied", wait=WAIT_S) == "committed"
    assert workout.notes(name) == [".a", ".b"]
    print(json.dumps({k: v for each in running.get(timeout=4 * WAIT_S) for k, v in each.items()}))
