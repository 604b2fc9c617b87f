"""A `StoppedOutbox` whose broker is the test run's RabbitMQ."""

import pytest
from celery import current_app
from kombu import Exchange, Queue, pools

from coordination.connections.celery.broker import broker_of
from tests.support.celery_outbox.in_process import LocalApp
from tests.support.celery_outbox.stopped_clocks import StoppedOutbox


class RabbitOutbox(StoppedOutbox):
    """An outbox on RabbitMQ."""

    def declare(self, suffix, arguments=None, *, exchange=None, key=None):
        name = self.shop.queue + suffix
        queue = Queue(name, exchange or Exchange(name), key or name, queue_arguments=arguments)
        self.shop.app.amqp.queues.add(queue)
        with self.shop.app.connection_for_write() as connection:
            queue(connection.default_channel).declare()
        return name

    def length(self, suffix=""):
        with self.shop.app.connection_for_write() as connection:
            name = self.shop.queue + suffix
            return connection.default_channel.queue_declare(name, passive=True).message_count


@pytest.fixture
def rabbit(shop, clocks, rabbitmq_url, settings, monkeypatch):
    monkeypatch.setenv("CELERY_BROKER_URL", rabbitmq_url)
    settings.CELERY_BROKER_TRANSPORT_OPTIONS = {}
    local = LocalApp(result_backend=None)
    outbox = RabbitOutbox(local, clocks)
    outbox.see_worker()
    yield outbox
    with local.app.connection_for_write() as connection:
        for queue in local.app.amqp.queues.values():
            if queue.name.startswith(local.queue):
                connection.default_channel.queue_delete(queue.name)
                connection.default_channel.exchange_delete(queue.exchange.name)
    local.app.close()
    broker_of(current_app).close()
    key = current_app.connection_for_write()
    for group in (pools.producers, pools.connections):
        group[key].force_close_all()
        del group[key]
