"""Concord behaves the same on each supported Celery and kombu, or a check names the difference."""

from importlib import metadata
from threading import Event

import pytest
from celery import Celery

from coordination.base.celery_api import application, routing
from coordination.connections.celery import compat as celery_compat
from coordination.health.checks.libraries import (
    check_beat_versions,
    check_broker_client,
)
from coordination.workers.beat import SharedScheduler
from tests.support.dashboard.workers import known
from tests.support.databases import ALIASES
from tests.support.locks import continuation_tasks
from tests.support.partitions.network import Network
from tests.support.stack import Stack
from tests.support.waiting import until

pytestmark = pytest.mark.cases(oldest="all")

SHARED = "coordination.workers.beat.SharedScheduler"
WORKER = (
    "-m",
    "celery",
    "--quiet",
    "--app",
    "config",
    "worker",
    "--without-gossip",
    "--without-mingle",
    "--without-heartbeat",
    "--concurrency",
    "1",
    "-n",
    "versions@here",
    "--include",
    continuation_tasks.__name__,
    "--queues",
    "bank.call",
)


@pytest.fixture
def app(monkeypatch):
    with Celery("shop", broker="memory://", set_as_current=False, fixups=[]) as app:
        monkeypatch.setattr(routing, "current_app", app)
        monkeypatch.setattr("celery.current_app", app)
        yield app


@pytest.mark.parametrize(
    ("name", "namespace"),
    [("broker_heartbeat", None), ("BROKER_HEARTBEAT", None), ("CELERY_BROKER_HEARTBEAT", "CELERY")],
)
def test_setting_of_the_project_is_found_under_each_name(app, name, namespace):
    app.config_from_object({name: None}, namespace=namespace)

    assert celery_compat.is_set(app, "broker_heartbeat")
    application.set_defaults(app, {"broker_heartbeat": 5, "worker_prefetch_multiplier": 1})
    assert (app.conf.broker_heartbeat, app.conf.worker_prefetch_multiplier) == (None, 1)


def test_worker_does_not_consume_a_queue_that_it_sent_to(app):
    assert routing.direct_to("peer.prepare")["queue"].name == "peer.prepare"
    assert list(app.amqp.queues.consume_from) == ["celery"]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", ["prefork", "gevent"])
@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_worker_consumes_and_sends_heartbeats_after_a_poll_got_no_reply(
    own_redis, servers, process_environment, pool
):
    stack, lost = Stack(servers, process_environment), Event()

    def lose_one_empty_reply(data):
        if data in (b"*-1\r\n", b"_\r\n") and not lost.is_set():
            lost.set()
            return b""
        return data

    def reports_the_task():
        return any(each.name == "versions@here" and each.report.busy for each in known().read())

    with Network() as network, Celery(broker=own_redis.url, set_as_current=False) as sender:
        port = network.link("worker", "broker", own_redis.port, rewrite=lose_one_empty_reply)
        url = own_redis.url.replace(f":{own_redis.port}/", f":{port}/")
        stack.run("worker", (*WORKER, "--pool", pool), {"CELERY_BROKER_URL": url})
        try:
            until(lost.is_set, "the worker polls", within_s=60)
            with sender.connection_for_write() as connection:
                sender.send_task("test.until_told", queue="bank.call", connection=connection)
            until(reports_the_task, "a heartbeat reports the task", within_s=40)
            with continuation_tasks.redis() as client:
                client.rpush(continuation_tasks.GO, "go")
        finally:
            stack.stop()


@pytest.mark.parametrize(
    ("is_old", "scheduler", "zone", "ids"),
    [
        (True, SHARED, "Australia/Sydney", ["concord.W270"]),
        (True, SHARED, "Asia/Shanghai", []),
        (True, "celery.beat:PersistentScheduler", "Australia/Sydney", []),
        (False, SHARED, "Australia/Sydney", []),
    ],
)
def test_daylight_saving_fault_is_reported_where_it_applies(
    app, monkeypatch, is_old, scheduler, zone, ids
):
    monkeypatch.setattr(celery_compat, "SCHEDULES_BY_WALL_CLOCK", is_old)
    app.conf.update(beat_scheduler=scheduler, timezone=zone)

    assert [each.id for each in check_beat_versions(None)] == ids


def test_scheduler_that_no_setting_names_logs_the_daylight_saving_fault(app, caplog):
    app.conf.timezone = "Europe/Berlin"

    SharedScheduler(app)

    assert ("Europe/Berlin" in caplog.text) == celery_compat.SCHEDULES_BY_WALL_CLOCK


@pytest.mark.parametrize(
    ("check", "id_"), [(check_beat_versions, "concord.W271"), (check_broker_client, "concord.W272")]
)
def test_old_library_is_reported_only_if_it_is_used(app, monkeypatch, check, id_):
    with monkeypatch.context() as patch:
        patch.setattr(metadata, "version", lambda _: "2.8.0")
        assert check(None) == []
        app.conf.beat_scheduler = "coordination.workers.database_beat:SharedDatabaseScheduler"
        app.conf.broker_url = "redis://broker.invalid/0"
        assert [each.id for each in check(None)] == [id_]

    assert check(None) == []
