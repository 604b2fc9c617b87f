"""The pages of objects in RabbitMQ and ZooKeeper, also while that server is cut off."""

import secrets

import pytest

from coordination import counter, lock, queue, registry
from dashboard.format.links import counter_url, lock_url, queue_url
from tests.support.connections.rabbitmq_node import Node
from tests.support.connections.unreliable_proxy import UnreliableProxy
from tests.support.dashboard.screens import results
from tests.support.databases import ALIASES
from tests.support.observing.observer_steps import observe_once
from tests.support.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.cases(ci=0)]

STORE = "remote"


def add_store(settings, **store):
    stores = settings.COORDINATION["STORES"] | {STORE: store}
    settings.COORDINATION = settings.COORDINATION | {"STORES": stores}


@pytest.fixture
def rabbitmq(servers, rabbitmq_url, settings):
    node = Node(servers, rabbitmq_url)
    with UnreliableProxy(node.port) as proxy:
        add_store(settings, BACKEND="rabbitmq", LOCATION=node.through(proxy.port))
        yield proxy


@pytest.fixture
def zookeeper(zookeeper_hosts, settings):
    with UnreliableProxy(int(zookeeper_hosts.rpartition(":")[2])) as proxy:
        location = f"127.0.0.1:{proxy.port}/pages-{secrets.token_hex(4)}"
        add_store(settings, BACKEND="zookeeper", LOCATION=location, OPTIONS={"DEADLINE": 2})
        yield proxy
        registry.zookeeper_store(STORE).close()


def test_a_dead_letter_in_rabbitmq_is_redriven_only_while_the_server_is_up(ada, rabbitmq):
    sms = queue(f"sms:{secrets.token_hex(4)}", using=STORE)
    dead, *_ = sms.publish_many(["to Ann", "to Bob", "to Cy"])
    sms.reject(sms.reserve(wait=30), error="550 no such number")
    until(lambda: (sms.stats().ready, sms.stats().dead) == (2, 1))
    observe_once()

    def redrive():
        address = queue_url(STORE, sms.name, route="queue-confirm")
        return ada.post(address, verb="redrive", scope="dead_letters")

    queues = ada.open("/queues/")
    assert queues.text(f"{queues.row(sms.name)} .pb") == "Ready 2"
    assert queues.text(f"{queues.row(sms.name)} td.deadn") == "1"
    letters = ada.open(queue_url(STORE, sms.name, route="dead-letters"))
    assert "550 no such number" in letters.text(letters.row(dead))
    (link,) = letters.attributes("#rows a[href^='/message/']", "href")
    assert "to Ann" in ada.open(link).text()

    dialog = redrive()
    with rabbitmq.refusing():
        assert ada.open("/").text("h1") == f"Down: The store {STORE} is unreachable"
        assert dialog.submit().message[0] == "bad"
    assert results()[-1] in {"failed", "unknown"}
    assert until(sms.stats, retry_on=Exception).dead == 1

    assert redrive().submit().message[0] == "ok"
    until(lambda: (sms.stats().ready, sms.stats().dead) == (3, 0))


def test_a_lock_in_zookeeper_is_forced(ada, zookeeper):
    ledger, address = lock("ledger", using=STORE), lock_url(STORE, "lock", "ledger")
    grant = ledger.acquire(wait=30)
    observe_once()
    page = ada.open(address)
    assert (page.text("h1 .st"), str(grant.token) in page.text()) == ("Held", True)

    colour, text = page.submit("#force").message
    observe_once()

    assert (colour, str(grant.token) in text, results()) == ("ok", True, ["done"])
    assert ledger.info().token is None
    page = ada.open(address)
    assert (page.text("h1 .st"), "Force-released" in page.text()) == ("Free", True)


def test_a_counter_in_zookeeper_is_adjusted_only_while_the_server_is_up(ada, zookeeper):
    stock, address = counter("stock", using=STORE), counter_url(STORE, "stock")
    stock.add(5)
    observe_once()

    adjusted = ada.open(address).submit("#adjust", amount="-2")
    assert adjusted.message == ("ok", "Adjusted by -2. The value is now 3.")

    with zookeeper.refusing():
        until(lambda: ada.open("/").text("h1") == f"Down: The store {STORE} is unreachable")
        colour, text = adjusted.submit("#adjust", amount="4").message
    assert (colour, text.endswith("Nothing was done.")) == ("bad", True)
    assert results() == ["done", "failed"]
    assert until(stock.get, retry_on=Exception) == 3
