"""A Celery task counts as sent only once the broker has confirmed it, and no send waits long."""

import secrets
import threading
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest
from celery import Celery, chain, chord, group, signature

from coordination.base.celery_api import routing
from coordination.connections.celery import broker as celery_broker
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable, Unroutable
from coordination.runtime import clock, deadlines
from coordination.runtime.threads import paused
from tests.support.deadlines import SHORT_S
from tests.support.partitions.network import Network
from tests.support.waiting import until
from tests.support.workers.apps import temporary_app

pytestmark = pytest.mark.cases(oldest="all", newest="all")

on_rabbitmq = pytest.mark.parametrize("url", ["rabbitmq"], indirect=True)


@pytest.fixture(params=["redis", "rabbitmq"])
def url(request) -> str:
    if request.param == "redis":
        return request.getfixturevalue("own_redis").url
    return request.getfixturevalue("rabbitmq_url")


@pytest.fixture
def network() -> Iterator[Network]:
    with Network() as network:
        yield network


@pytest.fixture
def app(url, network, monkeypatch) -> Iterator[Celery]:
    """A project's own app with Celery's defaults, whose link to the broker can go silent."""
    port = urlsplit(url).port
    linked = url.replace(f":{port}/", f":{network.link('app', 'broker', port)}/")
    backend = linked if url.startswith("redis") else "cache+memory://"
    with temporary_app("shop", broker=linked, backend=backend) as app:
        app.conf.task_default_queue = f"test.{secrets.token_hex(4)}"
        monkeypatch.setattr(routing, "current_app", app)
        yield app
        celery_broker.broker_of(app).close()


def send(task=None, *, within_s=60.0):
    payload = dict(task or signature("shop.mail"))
    deadlines.run(lambda: routing.send_signature(payload), until=clock.monotonic() + within_s)


def waiting(app) -> int:
    with app.connection_for_read() as connection:
        name = app.conf.task_default_queue
        return connection.default_channel.queue_declare(name, passive=True).message_count


def canvases(app):
    first, second = (signature(name, app=app) for name in ("shop.mail", "shop.bill"))
    yield first
    yield chain(first, second, app=app)
    yield group(first, second, app=app)
    yield chord([first, second], second, app=app)


def test_tasks_and_canvases_arrive_without_the_connections_of_the_project(app):
    for each in canvases(app):
        send(each)

    with app.producer_pool.acquire() as most_recent:
        assert not most_recent.connection.connected
    assert not app.conf.broker_transport_options
    assert waiting(app) >= 6


@pytest.mark.cases(ci=1)
def test_silent_broker_fails_each_send_by_the_deadline(app, network, monkeypatch):
    monkeypatch.setattr(celery_broker, "TIMEOUT_S", 600.0)
    send()
    with network.isolated("broker"):
        with pytest.raises(OutcomeUnknown):
            send(within_s=1)
        for each in canvases(app):
            with pytest.raises(StoreUnavailable):
                send(each, within_s=SHORT_S)

    until(lambda: waiting(app) == 2)
    send()
    assert waiting(app) == 3


def test_sends_reuse_their_threads(app, monkeypatch):
    threads, publish = set(), celery_broker._Session.publish

    def noting(*args):
        threads.add(threading.current_thread())
        return publish(*args)

    monkeypatch.setattr(celery_broker._Session, "publish", noting)
    for _ in range(3 * celery_broker.CONNECTIONS_MAX):
        send()

    assert len(threads) <= celery_broker.CONNECTIONS_MAX


def test_call_does_not_wait_behind_one_that_hangs():
    threads, answer = celery_broker.CallThreads(), threading.Event()
    try:
        with pytest.raises(StoreUnavailable):
            celery_broker.BoundedCall("Silent", SHORT_S).run(answer.wait, threads=threads)
        assert celery_broker.BoundedCall("Healthy").run(lambda: "reply", threads=threads) == "reply"
    finally:
        answer.set()


def test_idle_threads_end_before_a_fork_or_gevents_patching():
    threads = celery_broker.CallThreads()
    thread = celery_broker.BoundedCall("Healthy").run(threading.current_thread, threads=threads)
    with paused(keep_sessions=False):
        assert not thread.is_alive()


def test_nothing_is_sent_after_the_deadline(app):
    send()
    with pytest.raises(StoreUnavailable):
        send(within_s=0)
    assert waiting(app) == 1


def test_task_that_no_queue_receives_is_not_sent(app):
    send()
    with pytest.raises(Unroutable):
        send(signature("shop.mail", exchange=app.conf.task_default_queue, routing_key="typo"))


@on_rabbitmq
def test_task_that_a_full_queue_rejects_is_not_sent(app):
    limit = {"x-max-length": 1, "x-overflow": "reject-publish"}
    app.amqp.queues.add(app.conf.task_default_queue, queue_arguments=limit)
    send()
    with pytest.raises(Unroutable, match="rejected"):
        send()


@on_rabbitmq
def test_deleted_queue_is_declared_again(app, node):
    send()
    with node.client() as channel:
        channel.queue_delete(app.conf.task_default_queue)
    send()
    assert waiting(app) == 1


@pytest.mark.alone
@on_rabbitmq
def test_sends_fail_during_an_alarm_and_do_not_pile_up(app, node):
    send()
    with node.alarm():
        with pytest.raises(OutcomeUnknown):
            send(within_s=1)
        for _ in range(3):
            with pytest.raises(StoreUnavailable, match="blocks publishers"):
                send()

    until(lambda: send() is None, retry_on=CoordinationError)
    assert waiting(app) <= 3
