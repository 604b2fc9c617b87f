"""The sweeper publishes a stored message exactly as Celery would have published it."""

import secrets
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest
from celery import current_app, signals
from django.db import transaction
from kombu import Exchange, Queue, binding, pools
from kombu.common import Broadcast

from coordination.celery_outbox.core.row_header import HEADER
from coordination.celery_outbox.outgoing import SUBSTITUTES_HEADER
from coordination.celery_outbox.sending import publishing
from coordination.connections.celery.broker import broker_of
from coordination.connections.celery.deliveries import QUEUE_HEADER
from coordination.connections.celery.messages import EncodedMessage
from tests.support.celery_outbox.in_process import LocalApp, states, sweep
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

LATER = datetime(2100, 1, 1, tzinfo=UTC)
ARGUMENTS = ["Zoë", b"\xff", UUID(int=7), Decimal("1.10"), LATER]


def direct(name):
    arguments = {"x-max-priority": 9, "x-dead-letter-exchange": "dead"}
    exchange = Exchange(name, delivery_mode="transient", arguments={"alternate-exchange": "other"})
    return Queue(name, exchange, "key", queue_arguments=arguments, max_length=9, message_ttl=600)


def topic(name):
    exchange = Exchange(name, "topic")
    return Queue(name, bindings=[binding(exchange, "a.*"), binding(exchange, "b.#")])


CASES = {
    "plain": lambda name: ({}, {}),
    "options": lambda name: (
        {"task_queues": [direct(name)]},
        {
            "priority": 3,
            "compression": "zlib",
            "eta": LATER,
            "expires": 3600,
            "headers": {"tenant": {"ids": [1, None]}, "day": datetime(2030, 1, 1, tzinfo=UTC)},
            "soft_time_limit": 1.5,
            "shadow": "other name",
            "app_id": "shop",
            "link": {"task": "shop.echo", "args": [1], "kwargs": {}, "options": {}},
        },
    ),
    "topic": lambda name: (
        {"task_queues": [topic(name)]},
        {"exchange": name, "routing_key": "b.c.d"},
    ),
    "pickle": lambda name: ({}, {"serializer": "pickle", "compression": "bzip2"}),
    "protocol 1": lambda name: ({"task_protocol": 1}, {}),
    "rpc": lambda name: ({"result_backend": "rpc://"}, {}),
}


@pytest.fixture
def on_rabbitmq(shop, rabbitmq_url, settings, monkeypatch):
    monkeypatch.setenv("CELERY_BROKER_URL", rabbitmq_url)
    settings.CELERY_BROKER_TRANSPORT_OPTIONS = {}
    yield
    broker_of(current_app).close()
    key = current_app.connection_for_write()
    for group in (pools.producers, pools.connections):
        group[key].force_close_all()
        del group[key]


@pytest.fixture(params=["shop", "on_rabbitmq"])
def each_broker(request):
    request.getfixturevalue(request.param)


@pytest.fixture
def leave_to_sweeper(monkeypatch):
    monkeypatch.setattr(publishing, "publish_as_caller", lambda *_, **__: None)


def receive_and_delete(local, name):
    """Return what a worker would get. Deleting the queue makes the next sender declare it."""
    with local.app.connection_for_read() as connection:
        channel = connection.default_channel
        message = until(lambda: channel.basic_get(name, no_ack=True))
        local.app.amqp.queues[name](channel).declare()  # RabbitMQ compares the arguments
        channel.queue_delete(name)
        channel.exchange_delete(name)
    properties = {
        key: value
        for key, value in message.properties.items()
        if key not in ("application_headers", "delivery_tag", "delivery_info")
    }
    own = (HEADER, QUEUE_HEADER, SUBSTITUTES_HEADER) if HEADER in message.headers else ()
    headers = {k: v for k, v in message.headers.items() if k not in own}
    route = {key: message.delivery_info[key] for key in ("exchange", "routing_key")}
    for values, key in ((properties, "expiration"), (headers, "expires")):
        values[key] = values.get(key) and str(values[key])[:3]  # these depend on the time
    return message.body, message.content_type, message.content_encoding, headers, properties, route


@pytest.mark.parametrize("case", CASES)
def test_message_equals_celerys(each_broker, case, leave_to_sweeper):
    name = secrets.token_hex(6)
    configuration, options = CASES[case](name)
    local = LocalApp(task_default_queue=name, **{"result_backend": None} | configuration)

    def send():
        local.echo.apply_async(ARGUMENTS, {"key": "value"}, task_id=name, **options)

    with local.app:
        send()  # which bypasses the outbox in a test
        expected = receive_and_delete(local, name)
        with transaction.atomic():
            send()
        assert states() == ["saved"]
        sweep()

        assert receive_and_delete(local, name) == expected
        until(lambda: states() == ["handed_over" if case == "protocol 1" else "sent"])


def test_reply_queue_of_rpc_exists_before_the_caller_waits(on_rabbitmq, leave_to_sweeper):
    local = LocalApp(result_backend="rpc://")
    with local.app:
        with transaction.atomic():
            result = local.echo.delay("reply")
        sweep()

        assert local.run() == "reply"
        assert result.get(timeout=20) == "reply"
        local.app.backend.result_consumer.stop()


@pytest.mark.parametrize("entity", [direct("a"), topic("a"), Broadcast("a"), Exchange("a")])
def test_declaration_survives_storage(entity):
    def attributes(declared):
        values = declared.as_dict(recurse=True)
        values.pop("queue", None)  # a broadcast queue's own copy of its name
        bindings = values.pop("bindings", None) or ()
        return values, sorted((each["routing_key"], str(each["exchange"])) for each in bindings)

    message = EncodedMessage.encode([], {"declare": [entity], "serializer": "json"})

    (loaded,) = EncodedMessage.load(message.dump()).declared

    assert attributes(loaded) == attributes(entity)


def test_header_of_a_signal_receiver_is_stored(shop, leave_to_sweeper):
    def add_header(headers, **_):
        headers["request_id"] = "of the caller"

    signals.before_task_publish.connect(add_header)
    try:
        with transaction.atomic():
            shop.echo.delay(1)
    finally:
        signals.before_task_publish.disconnect(add_header)
    sweep()

    assert shop.take().headers["request_id"] == "of the caller"
