"""A task class with its own `Strategy`, which handles a message without Celery's tracer."""

import logging

from celery import Task

from tests.support.celery_outbox.comparison.journal import record
from tests.support.celery_outbox.comparison.steps import step, succeeds
from tests.support.celery_outbox.comparison.tasks import app, declare


def handle_in_consumer(_task, _app, consumer, **_):
    def handle(message, _body, ack, _reject, _callbacks, **_):
        args, kwargs, _ = message.decode()
        record("start", message.headers["id"], args=args, kwargs=kwargs)
        app.backend.mark_as_done(message.headers["id"], sum(args))
        ack(logging.getLogger(__name__), consumer.connection_errors)

    return handle


class HandledInConsumer(Task):
    Strategy = f"{__name__}:handle_in_consumer"


untraced = declare("untraced", base=HandledInConsumer)


@step()
def own_strategy(key):
    untraced.delay(1, 2, key=key)
    return {key: succeeds(3)}
