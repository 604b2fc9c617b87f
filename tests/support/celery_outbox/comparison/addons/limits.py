"""Queues from which RabbitMQ drops or moves messages on purpose."""

import time

from tests.support.celery_outbox.comparison.steps import Phase, step, succeeds
from tests.support.celery_outbox.comparison.tasks import add, app
from tests.support.celery_outbox.comparison.workload import (
    NEVER_RUNS,
    command_worker,
    not_consuming,
    wait_for_depth,
    wait_for_end,
)
from tests.support.waiting import pass_time

#: By then, the sweeper has decided about a message that has left its queue.
DECIDED_S = 30

_delayed_at = []


def declare_queue(name):
    with app.connection_for_write() as connection:
        app.amqp.queues[name](connection.default_channel).declare()


@step(Phase.ALONE)
def enter_delay_queue():
    declare_queue("due")
    add.s(key="delayed by a queue").apply_async(queue="later")
    wait_for_depth("due", 1)
    _delayed_at.append(time.monotonic())
    return {}


@step(Phase.LONG)
def leave_delay_queue():
    pass_time(max(0, _delayed_at[0] + DECIDED_S - time.monotonic()))
    command_worker(app.control.add_consumer, "due")
    return {"delayed by a queue": succeeds(0)}


@step(Phase.ALONE)
def max_length():
    keys = [f"price {number}" for number in range(5)]
    # Without confirms, plain Celery's messages may still be on their way when the worker is back.
    with not_consuming("prices"), app.connection_for_write() as connection:
        for key in keys:
            add.s(key=key).apply_async(queue="prices", connection=connection)
        connection.default_channel.queue_declare("prices", passive=True)
    wait_for_end(keys[-1])
    return dict.fromkeys(keys[:3], NEVER_RUNS) | dict.fromkeys(keys[3:], succeeds(0))


@step(Phase.ALONE)
def message_ttl():
    declare_queue("parked")
    with not_consuming("codes"):
        add.s(key="stale code").apply_async(queue="codes")
        wait_for_depth("parked", 1)
    add.s(key="fresh code").apply_async(queue="codes")
    wait_for_end("fresh code")
    return {"stale code": NEVER_RUNS, "fresh code": succeeds(0)}
