"""A Celery worker that the settings give no work starts with its first task."""

import os
import secrets
import threading
from contextlib import closing, contextmanager

import pytest
from celery import Celery

from coordination.runtime import shutdown
from coordination.workers.celery import standby
from coordination.workers.celery.standby_board import StandbyBoard
from coordination.workers.heartbeats.types import WaitingWorker
from coordination.workers.supervisor.roles import Role, has_role
from tests.support.dashboard.workers import forget_workers, known
from tests.support.waiting import until


@pytest.fixture
def queue():
    return f"standby{secrets.token_hex(4)}.call"


@pytest.fixture
def on_standby(monkeypatch, queue):
    """Yield a list that receives the result of `wait_for_task`."""
    stop, results = threading.Event(), []
    monkeypatch.setattr(standby, "stop_on_signal", lambda: shutdown.stop_on_signal(stop))
    monkeypatch.setattr(standby, "POLL_S", 0.01)
    monkeypatch.setattr(standby, "TIMEOUT_S", 60)

    @contextmanager
    def start(app):
        worker = WaitingWorker(name="call@here", queues=(queue,), slots=2)
        with closing(StandbyBoard.create([worker])) as board:
            wait = standby.WorkerStandby(app, board).wait_for_task
            with shutdown.background_thread(lambda: results.append(wait()), name="wait", stop=stop):
                yield results

    forget_workers()
    yield start
    forget_workers()


def make_app(url, **settings):
    return Celery("shop", broker=url, set_as_current=False, fixups=[], **settings)


@pytest.fixture(params=["redis", "rabbitmq"])
def broker_url(request):
    if request.param == "redis":
        return os.environ["REDIS_URL"]
    return request.getfixturevalue("rabbitmq_url")


@pytest.mark.cases(ci=1)
def test_standby_counts_as_its_role_and_leaves_the_first_task_to_the_worker(
    on_standby, queue, broker_url
):
    with make_app(broker_url) as app, on_standby(app) as results, app.connection() as connection:
        until(known().read, "the standby sends a heartbeat")
        assert has_role(known().read()[0].report, Role.CALL, queue.partition(".")[0])
        assert results == []

        connection.Producer().publish("task", exchange=queue, routing_key=queue)  # not declared

        until(lambda: results == [True], "the worker starts")
        assert connection.default_channel.queue_purge(queue) == 1
        connection.default_channel.queue_delete(queue)


def test_task_that_a_killed_worker_held_on_redis_starts_the_worker(on_standby, queue):
    options = {"visibility_timeout": 0.1, "global_keyprefix": queue}
    app = make_app(os.environ["REDIS_URL"], broker_transport_options=options)
    with app, app.connection() as connection:
        tasks = connection.SimpleQueue(queue)
        tasks.put("task")
        held = tasks.get_nowait()

        with on_standby(app) as results:
            until(lambda: results == [True], "the worker starts")

        assert tasks.clear() == 1
        held.ack()  # Otherwise kombu reconnects while it closes, and leaves that socket open.


def test_worker_starts_on_a_broker_that_cannot_count(on_standby):
    with make_app("memory://") as app, on_standby(app) as results:
        until(lambda: results == [True], "the worker starts")


def test_worker_starts_if_the_broker_answers_but_refuses_to_count(on_standby, own_redis):
    with own_redis.client() as client:
        client.acl_setuser("default", enabled=True, nopass=True, commands=["-llen"])

    with make_app(own_redis.url) as app, on_standby(app) as results:
        until(lambda: results == [True], "the worker starts")


def test_worker_keeps_waiting_through_outages_and_its_queue_is_declared_again(
    on_standby, queue, own_redis
):
    def is_declared():
        with own_redis.client() as client:
            return client.exists(f"_kombu.binding.{queue}")

    own_redis.kill()
    with make_app(own_redis.url) as app, on_standby(app) as results:
        own_redis.start()
        until(is_declared, "the queue is declared")
        own_redis.kill()
        own_redis.start()
        until(is_declared, "the queue is declared again")
        assert results == []

        with app.connection() as connection:
            connection.Producer().publish("task", exchange=queue, routing_key=queue)
        until(lambda: results == [True], "the worker starts")
