"""A publish that may have arrived is repeated only where a claim stops the second copy."""

from types import SimpleNamespace

import pytest
from django.db import connection
from kombu import Exchange, Queue

from coordination.celery_outbox import row_changes
from coordination.celery_outbox.sending import autocommit, consumers, publishing
from coordination.celery_outbox.sending.new_rows import NewMessages
from coordination.connections.celery import broker as celery_broker
from coordination.exceptions import StoreUnavailable
from coordination.failpoints import FailpointRaised
from tests.support.celery_outbox.in_process import LocalApp
from tests.support.celery_outbox.reply_losses import ReplyLosses
from tests.support.celery_outbox.stopped_clocks import (
    LEASE_US,
    StoppedOutbox,
    named,
    row,
    rows,
)
from tests.support.connections.postgresql_proxy import PostgresProxy
from tests.support.deadlines import SHORT_S

pytestmark = pytest.mark.django_db(transaction=True)

RISKY = ["two queues", "another service", "own strategy", "worker without claims"]


@pytest.fixture
def losses():
    losses = ReplyLosses()
    losses.begin("PUBLISH")
    yield losses
    losses.close()


@pytest.fixture
def lossy(shop, clocks, losses, settings, monkeypatch):
    """Return an outbox whose link to the broker can lose a reply."""
    url = losses.broker_url(shop.app.conf.broker_url)
    settings.CELERY_BROKER_URL = url
    monkeypatch.setenv("CELERY_BROKER_URL", url)
    local = LocalApp(result_backend=None)
    yield StoppedOutbox(local, clocks)
    local.app.close()


def prepare(outbox, route):
    """Set a route up, and return the options of a task that takes it."""
    shop, options = outbox.shop, {}
    outbox.is_served = route in ("claimed", "two queues", "own strategy", "worker without claims")
    if outbox.is_served:
        outbox.see_worker()
    if route == "two queues":
        exchange = Exchange(shop.queue + ".both")
        queues = [Queue(name, exchange, "key") for name in (shop.queue, f"{shop.queue}.other")]
        for queue in queues:
            shop.app.amqp.queues.add(queue)
        options = {"exchange": exchange.name, "routing_key": "key", "declare": queues}
    elif route == "another service":
        options = {"task": shop.app.signature("billing.charge")}
    elif route == "own strategy":
        strategy = "tests.unused:strategy"
        options = {"task": shop.task(shop.echo.run, name="shop.batch", Strategy=strategy)}
    elif route == "worker without claims":
        outbox.see_worker("old", claims=False)
    return options


def die_at(monkeypatch, failpoint):
    def hit(name):
        if name == failpoint:
            monkeypatch.setattr(publishing, "hit", lambda _: None)
            raise FailpointRaised(name)

    monkeypatch.setattr(publishing, "hit", hit)


@pytest.mark.guarantee(name="celery-outbox")
@pytest.mark.parametrize("sender", ["caller", "sweeper"])
@pytest.mark.parametrize("route", [*RISKY, "unknown"])
def test_unconfirmed_message_is_held_until_an_operator_sends_it(lossy, losses, route, sender):
    options = prepare(lossy, route)
    lossy.send("pools a connection", **options)
    losses.arm()
    (lossy.send if sender == "caller" else lossy.save)("in doubt", **options)
    lossy.sweep(LEASE_US)
    lossy.sweep(LEASE_US)

    assert losses.disarm()
    assert lossy.shop.waiting() == ["pools a connection", "in doubt"]
    assert named(state="held", reason="unconfirmed") == ["in doubt"]

    row_changes.send_again(rows("in doubt"))
    lossy.sweep(1)
    assert lossy.shop.waiting().count("in doubt") == row("in doubt").sends == 2


def test_claimed_message_is_repeated_at_once_and_counted(lossy, losses):
    prepare(lossy, "claimed")
    lossy.send("pools a connection")
    losses.arm()
    lossy.send("in doubt")

    assert lossy.shop.waiting().count("in doubt") == 2
    assert named(state="sent", sends=2) == ["in doubt"]


def test_unconfirmed_message_is_sent_again_once_its_queue_is_claimed(lossy, losses):
    losses.arm()
    lossy.send("in doubt")
    assert lossy.shop.waiting() == ["in doubt"]

    lossy.sweep(LEASE_US)

    assert lossy.shop.waiting() == ["in doubt", "in doubt"]
    assert named(state="sent", sends=2, is_suspect=False) == ["in doubt"]


@pytest.mark.parametrize("failpoint", ["celery.publishing", "celery.published"])
@pytest.mark.parametrize("route", RISKY)
def test_caller_that_dies_around_its_publish_causes_no_second_copy(
    lossy, monkeypatch, route, failpoint
):
    options = prepare(lossy, route)
    die_at(monkeypatch, failpoint)
    lossy.send("cut off", **options)
    lossy.sweep(LEASE_US)

    assert lossy.shop.waiting() == ["cut off"] * (failpoint == "celery.published")
    assert named(state="held", reason="unconfirmed") == ["cut off"]


def test_queue_with_a_handed_over_message_counts_as_another_services(lossy, monkeypatch):
    prepare(lossy, "unknown")
    lossy.send("taken")
    rows("taken").update(state="handed_over")
    consumers.cache.clear()
    die_at(monkeypatch, "celery.published")
    lossy.send("cut off")
    lossy.sweep(LEASE_US)

    assert lossy.shop.waiting() == ["taken", "cut off"]


@pytest.mark.parametrize("outage", ["kill", "freeze"])
@pytest.mark.parametrize("route", ["two queues", "another service", "unknown"])
def test_outage_of_the_broker_needs_no_operator(
    fragile_outbox, own_redis, monkeypatch, route, outage
):
    outbox = fragile_outbox
    options = prepare(outbox, route)
    outbox.send("pools a connection", **options)
    rows().delete()
    getattr(own_redis, outage)()
    with monkeypatch.context() as patch:
        patch.setattr(celery_broker, "TIMEOUT_S", SHORT_S)
        outbox.send("waits", **options)
    own_redis.kill()
    own_redis.start()
    outbox.sweep(LEASE_US)

    assert outbox.shop.waiting() == ["waits"]


def test_refused_message_is_not_taken_for_unconfirmed(fragile_outbox, own_redis):
    outbox = fragile_outbox
    options = prepare(outbox, "another service")
    outbox.send("declares the queue", **options)
    with own_redis.client() as client:
        client.config_set("maxmemory", 1)
        outbox.send("refused", **options)
        assert named(state="saved", is_suspect=False) == ["refused"]
        client.config_set("maxmemory", 0)
    outbox.sweep(LEASE_US)

    assert outbox.shop.waiting() == ["declares the queue", "refused"]


@pytest.mark.usefixtures("as_in_production")
def test_successor_that_is_published_before_it_is_saved_is_not_repeated(lossy, losses, monkeypatch):
    options, save = prepare(lossy, "two queues"), NewMessages.save
    run = SimpleNamespace(successor_id=lambda _: "successor")

    def fail_once(*_):
        monkeypatch.setattr(NewMessages, "save", save)
        raise StoreUnavailable("the database is down")

    monkeypatch.setattr(NewMessages, "save", fail_once)
    monkeypatch.setattr(autocommit, "relay", SimpleNamespace(current=object))
    monkeypatch.setattr(autocommit, "current_run", SimpleNamespace(get=lambda: run))
    losses.arm()
    lossy.delay("in doubt", **options)
    lossy.sweep(LEASE_US)

    assert lossy.shop.waiting() == named(state="held") == ["in doubt"]


@pytest.mark.usefixtures("as_in_production")
def test_insert_without_a_reply_causes_no_second_copy(lossy, monkeypatch):
    options = prepare(lossy, "two queues")
    with PostgresProxy(int(connection.settings_dict["PORT"])) as proxy:
        with monkeypatch.context() as patch:
            patch.setitem(connection.settings_dict, "PORT", proxy.port)
            patch.setitem(connection.settings_dict, "HOST", "127.0.0.1")
            lossy.delay("first", **options)
            proxy.lose_the_next_reply()
            lossy.delay("in doubt", **options)
        assert proxy.lost.is_set()
    lossy.sweep(LEASE_US)

    assert lossy.shop.waiting() == named(state="handed_over") == ["first", "in doubt"]
