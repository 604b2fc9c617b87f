"""The pages of Celery's tasks and queues, with RabbitMQ as the broker."""

import pytest
from celery import current_app
from django.db import transaction
from kombu import pools

from coordination.connections.celery.broker import broker_of
from tests.support.celery_outbox.in_process import LocalApp, states, sweep
from tests.support.connections.rabbitmq_node import Node
from tests.support.connections.unreliable_proxy import UnreliableProxy
from tests.support.dashboard.screens import results
from tests.support.dashboard.workers import tell
from tests.support.databases import ALIASES
from tests.support.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.cases(ci=0)]


@pytest.fixture
def proxy(servers, rabbitmq_url):
    with UnreliableProxy(Node(servers, rabbitmq_url).port) as started:
        yield started


@pytest.fixture
def site(shop, proxy, servers, rabbitmq_url, settings, monkeypatch):
    monkeypatch.setenv("CELERY_BROKER_URL", Node(servers, rabbitmq_url).through(proxy.port))
    settings.CELERY_BROKER_TRANSPORT_OPTIONS = {}
    local = LocalApp(result_backend=None)
    yield local
    with local.app.connection_for_write() as connection:
        connection.default_channel.queue_delete(local.queue)
    local.app.close()
    broker_of(current_app).close()
    key = current_app.connection_for_write()
    for group in (pools.producers, pools.connections):
        group[key].force_close_all()
        del group[key]


def wait_for(*expected):
    until(lambda: states() == sorted(expected))


def test_tasks_wait_run_fail_and_are_sent_again(ada, site):
    stock = []

    @site.task(name="shop.ship")
    def ship(order):
        stock.remove(order)

    with transaction.atomic():
        failing, echo = ship.delay("A-77"), site.echo.delay(1)
    wait_for("sent", "sent")
    headline = ada.open("/workers/").text("#sentence")
    assert f"No worker is consuming {site.queue}; 2 messages are waiting" in headline

    site.run()
    site.run()
    wait_for("failed", "succeeded")
    tasks = ada.open("/celery-tasks/")
    assert tasks.colours(f"{tasks.row(failing.id)} .st") == ["bad"]
    assert tasks.texts(f"{tasks.row(echo.id)} .st") == ["Succeeded"]
    assert "ValueError" in ada.open(f"/celery-tasks/{failing.id}/").text("#task-title")

    stock.append("A-77")
    resent = ada.post("/celery-tasks/confirm-resend", matching="state:failed").submit()
    assert (resent.message[0], results()) == ("ok", ["done"])
    sweep()
    site.run()
    until(lambda: ada.open(f"/celery-tasks/{failing.id}/").text("h1 .st") == "Succeeded")
    assert stock == []


def test_an_outage_is_named_and_no_length_is_made_up(ada, site, proxy):
    tell("mailer", site.queue, ago_s=-3600)

    with proxy.refusing():
        overview, workers = ada.open("/"), ada.open("/workers/")
        with transaction.atomic():
            unsent = site.echo.delay(1)
        tasks = ada.open("/celery-tasks/")

    assert overview.text("h1") == "Down: The broker is unreachable"
    assert workers.text(f"{workers.row(site.queue, '#queues')} .pb") == "\N{EN DASH}"
    assert "not yet sent" in tasks.text(tasks.row(unsent.id))
    until(lambda: ada.open("/").causes == [])


def test_a_queue_with_workers_names_the_outage_too(ada, site, proxy):
    with proxy.refusing():
        page = ada.open("/workers/")

    assert "Broker problem" in page.text(page.row("bank.call", "#queues"))
    assert "broker" in page.text("object-health.notes")
