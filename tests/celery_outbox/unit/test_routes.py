"""Which queue the outbox expects a message to reach, and which limits it sees there."""

from itertools import product

import pytest
from celery import Celery
from kombu import Exchange, Queue, binding
from kombu.common import Broadcast
from kombu.transport.native_delayed_delivery import calculate_routing_key
from kombu.transport.virtual.exchange import TopicExchange

from coordination.connections.celery import bindings as celery_bindings
from coordination.connections.celery import routes as celery_routes
from coordination.connections.celery.bindings import Binding
from coordination.connections.celery.messages import RecordingProducer
from coordination.runtime import clock

pytestmark = pytest.mark.cases(oldest="all")

RABBITMQ, REDIS = "amqp://unused.invalid", "redis://unused.invalid"
TOPIC = Exchange("topics", "topic")
QUORUM = {"x-queue-type": "quorum"}


@pytest.fixture(autouse=True)
def _own_broker_urls(monkeypatch):
    monkeypatch.delenv("CELERY_BROKER_URL", raising=False)


def create_app(url, *queues):
    app = Celery("routes", broker=url, set_as_current=False)
    app.conf.update(task_queues=queues, task_default_queue=queues[0].name)
    return app


def message_of(app, **options):
    producer = RecordingProducer(app)
    app.send_task("task", producer=producer, **options)
    return producer.task


def queue_of(app, **options):
    return message_of(app, **options).only_queue(app)


@pytest.mark.parametrize(
    ("pattern", "key", "on_rabbitmq", "on_redis"),
    [
        ("a.b", "a.b", "q", "q"),
        ("a.*", "a.b", "q", "q"),
        ("a.*", "a", "", ""),
        ("a.*", "a.b.c", "", ""),
        ("a.#", "a.b.c", "q", "q"),
        ("a.#", "a", "q", ""),
        ("#.c", "c", "q", ""),
        ("a.#.b.#.c", "a.b.x.c", "q", ""),
        ("#", "a.b", "q", "q"),
        ("a*", "aa", "", "q"),
    ],
)
def test_topic_patterns(pattern, key, on_rabbitmq, on_redis):
    queue = Queue("q", TOPIC, pattern)

    assert queue_of(create_app(RABBITMQ, queue), routing_key=key) == on_rabbitmq
    assert queue_of(create_app(REDIS, queue), routing_key=key) == on_redis


def test_emulation_agrees_with_the_installed_kombu():
    def joined(*words):
        return [".".join(each) for size in (1, 2, 3) for each in product(words, repeat=size)]

    emulation = TopicExchange(None)
    for pattern, key in product(joined("a", "*", "#"), joined("a", "b")):
        table = [emulation.prepare_bind("q", "x", pattern, None)]
        is_routed = bool(emulation.lookup(table, "x", key, None))
        route = frozenset([Binding("q", "x", "topic", pattern)]), "x", key

        assert is_routed or not celery_bindings.resolve(*route, is_rabbitmq=False).queue
        assert not is_routed or celery_bindings.reached(*route, is_rabbitmq=False)


def test_star_of_an_older_kombu_may_lead_to_a_second_queue():
    queues = Queue("long", TOPIC, "a.b.c"), Queue("short", TOPIC, "a.*")

    assert queue_of(create_app(RABBITMQ, *queues)) == "long"
    assert queue_of(create_app(REDIS, *queues)) == ""


@pytest.mark.parametrize("url", [RABBITMQ, REDIS])
def test_only_one_queue_is_followed(url):
    app = create_app(
        url,
        Queue("news", TOPIC, "news.#"),
        Queue("sport", [binding(TOPIC, "#.sport"), binding(TOPIC, "live.#")]),
        Queue("fanned", Exchange("fan", "fanout")),
        Queue("delayed", Exchange("plugin", "x-delayed-message"), "delayed"),
        Broadcast("everyone"),
    )
    own = Queue("own", TOPIC, "own.key")

    assert queue_of(app, routing_key="news.local") == "news"
    assert queue_of(app, exchange="topics", routing_key="live.sport") == "sport"
    assert queue_of(app, queue=own) == "own"
    assert queue_of(app, queue=own, routing_key="news.own") == "news"
    assert queue_of(app, queue=Queue("audit", TOPIC, "#"), routing_key="news.local") == ""
    assert queue_of(app, routing_key="news.sport") == ""
    assert queue_of(app, routing_key="weather") == ""
    assert queue_of(app, routing_key="news.local", headers={"CC": ["live.a"]}) == ""
    assert [queue_of(app, queue=name) for name in ("fanned", "delayed", "everyone")] == [""] * 3


def test_queue_that_the_app_adds_or_replaces_counts():
    app = create_app(RABBITMQ, Queue("work", TOPIC, "work"), Queue("audit", TOPIC, "audit"))
    assert queue_of(app) == "work"

    app.amqp.queues.add(Queue("audit", TOPIC, "#"))

    assert queue_of(app) == ""


def test_redis_needs_the_call_to_declare_an_exchange_with_wildcards():
    app = create_app(REDIS, Queue("default"), Queue("a", TOPIC, "a.#"), Queue("b", TOPIC, "b"))

    assert queue_of(app, exchange="topics", routing_key="a.x") == ""
    assert queue_of(app, exchange="topics", routing_key="b") == "b"


def test_native_delay_is_followed_to_its_last_queue():
    app = create_app(
        RABBITMQ,
        Queue("mail", TOPIC, "mail", queue_arguments=QUORUM),
        Queue("bulk", Exchange("other", "topic"), "bulk.mail"),
    )
    delivered_key = calculate_routing_key(4, "mail")

    assert message_of(app, countdown=5).options["exchange"] == "celery_delayed_27"
    assert queue_of(app, countdown=5) == "mail"
    assert queue_of(app, exchange="celery_delayed_1", routing_key=delivered_key) == "mail"
    assert queue_of(app, queue="bulk") == "bulk"
    # A worker binds `#.mail` for the delays, which this key matches too.
    assert queue_of(app, queue="bulk", countdown=5) == ""


def test_native_delay_shrinks_to_the_time_that_is_left():
    queue = Queue("mail", TOPIC, "mail", queue_arguments=QUORUM)
    app, key = create_app(RABBITMQ, queue), calculate_routing_key(60, "mail")

    def shortened(left_s, *, is_followed=True):
        return celery_routes.shorten_delay(app, key, left_s=left_s, is_followed=is_followed)

    assert shortened(60) == {}
    assert shortened(7) == {"routing_key": calculate_routing_key(7, "mail")}
    assert shortened(0) == {"exchange": "topics", "routing_key": "mail", "declare": (queue,)}
    assert shortened(-9, is_followed=False) == {"routing_key": "0." * 28 + "mail"}


@pytest.mark.parametrize(
    ("url", "options", "after_s"),
    [
        (RABBITMQ, {}, 600),
        (RABBITMQ, {"exchange": "topics", "routing_key": "code.sms"}, 600),
        (RABBITMQ, {"countdown": 300}, 900),
        (RABBITMQ, {"expires": 100}, 100),
        (REDIS, {}, None),
    ],
)
def test_declared_ttl_counts_from_the_entry_into_the_queue(url, options, after_s):
    queue = Queue("codes", TOPIC, "code.*", message_ttl=600, queue_arguments=QUORUM)
    app = create_app(url, queue)

    message = message_of(app, **options)
    expires_s = message.expires_us(app, message.only_queue(app)) / 1_000_000

    assert expires_s == pytest.approx(clock.time_ms() / 1000 + after_s if after_s else 0, abs=30)


@pytest.mark.parametrize(
    ("options", "drops"),
    [
        ({}, False),
        ({"max_priority": 9, "queue_arguments": QUORUM}, False),
        ({"max_length": 5}, True),
        ({"max_length_bytes": 5}, True),
        ({"max_length": 5, "queue_arguments": {"x-overflow": "reject-publish"}}, False),
        ({"queue_arguments": {"x-max-length": 0, "x-overflow": "reject-publish-dlx"}}, True),
        ({"message_ttl": 0}, True),
        ({"queue_arguments": {"x-message-ttl": 5}}, True),
        ({"queue_arguments": {"x-delivery-limit": 3}}, True),
        ({"queue_arguments": {"x-delivery-limit": -1}}, False),
        ({"queue_arguments": {"x-dead-letter-exchange": ""}}, True),
        ({"expires": 9}, True),
    ],
)
def test_limits_that_drop_messages(options, drops):
    assert celery_routes.drops_messages(create_app(RABBITMQ, Queue("q", **options)), "q") is drops
    assert not celery_routes.drops_messages(create_app(REDIS, Queue("q", **options)), "q")


def test_unknown_queue_has_no_limit_and_is_not_created():
    app = create_app(RABBITMQ, Queue("q", expires=9))

    assert not celery_routes.drops_messages(app, "unknown")
    assert "unknown" not in app.amqp.queues
