"""Another service's queue. Before Celery 5.7, a worker that sends to it lists it as its own."""

from celery import signals

from tests.support.celery_outbox.comparison.journal import record
from tests.support.celery_outbox.comparison.sites import FOREIGN_QUEUE
from tests.support.celery_outbox.comparison.steps import Phase, step, succeeds
from tests.support.celery_outbox.comparison.tasks import app, start
from tests.support.celery_outbox.comparison.workload import RECORDED_S, wait_for_end
from tests.support.waiting import pass_time

QUEUE = FOREIGN_QUEUE.foreign_queue


@app.task(name="bill", bind=True)
def bill(self, *, key):
    # Not `start`, because a worker without Concord shows the outbox's header to its task.
    record("start", self.request.id, worker=self.request.hostname)


@app.task(name="order", bind=True)
def order(self, *, key):
    start(self)
    bill.apply_async(kwargs={"key": f"{key} bill"}, queue=QUEUE)


@signals.task_received.connect
def _send_from_main_process(request, **_):
    """As an errback does after a time limit, or any task in a pool without processes."""
    if request.kwargs.get("key") == "first order":
        bill.apply_async(kwargs={"key": "bill from the main process"}, queue=QUEUE)


@step(Phase.ALONE)
def first_order():
    order.delay(key="first order")
    wait_for_end("first order bill")
    pass_time(RECORDED_S)
    keys = "first order", "first order bill", "bill from the main process"
    return dict.fromkeys(keys, succeeds(None))


@step()
def foreign_queue(key):
    bill.apply_async(kwargs={"key": key}, queue=QUEUE)
    order.delay(key=f"{key} order")
    return dict.fromkeys([key, f"{key} order", f"{key} order bill"], succeeds(None))
