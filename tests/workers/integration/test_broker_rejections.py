"""A broker that rejects a message only delays a transaction, as one that is down does."""

import secrets

import pytest
from celery import Celery

from coordination.base.celery_api import routing
from coordination.connections.celery.broker import broker_of
from coordination.transactions.core.types import Phase
from coordination.transactions.messaging import dispatch

pytestmark = pytest.mark.cases(newest="all")


def test_request_that_rabbitmq_rejects_is_left_to_the_sweeper(rabbitmq_url, monkeypatch):
    """RabbitMQ also closes the channel like this while a queue's node is cut off."""
    node = f"test{secrets.token_hex(4)}"
    with Celery("other", broker=rabbitmq_url, set_as_current=False) as app:
        monkeypatch.setattr(routing, "current_app", app)
        with app.connection_for_write() as connection:
            channel, name = connection.default_channel, dispatch.queue_of(Phase.PREPARE, node)
            channel.queue_declare(name, durable=True, auto_delete=True)  # unlike Celery's queues
            assert not dispatch.send(Phase.PREPARE, {"gid": [1]}, node=node)

            channel.queue_delete(name)
            assert dispatch.send(Phase.PREPARE, {"gid": [1]}, node=node)
            assert channel.queue_declare(name, passive=True).queue == name
        broker_of(app).close()
