"""A message that cannot be sent holds up no other, and a partial refusal is never repeated."""

import struct
from contextlib import nullcontext
from types import SimpleNamespace
from uuid import UUID

import pytest
from amqp.exceptions import FrameSyntaxError
from celery import signals
from django.db import transaction
from kombu import Exchange, Queue
from kombu.exceptions import EncodeError

from coordination.celery_outbox import payloads, row_changes
from coordination.celery_outbox.sending import autocommit
from coordination.celery_outbox.sending.new_rows import NewMessages
from coordination.connections.celery.broker import Broker
from coordination.connections.celery.messages import EncodedMessage
from coordination.exceptions import StoreUnavailable
from tests.support.celery_outbox.stopped_clocks import (
    LEASE_US,
    named,
    numbered,
    row,
    rows,
)

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.cases(newest="all")]

TWENTY_YEARS_S = 20 * 365 * 24 * 3600
FULL = {"x-max-length": 0, "x-overflow": "reject-publish"}
#: Options that AMQP cannot carry, with the error at the call. The first five are plain Celery's.
UNENCODABLE = {
    "uuid": ({"headers": {"request_id": UUID(int=7)}}, FrameSyntaxError),
    "high priority": ({"priority": 300}, struct.error),
    "negative priority": ({"priority": -1}, struct.error),
    "long id": ({"task_id": "i" * 300}, struct.error),
    "long queue": ({"queue": "q" * 300}, struct.error),
    "large header": ({"headers": {"trace": "x" * 200_000}}, EncodeError),
}


def store_with(name, **options):
    """Give a saved row options that an earlier release accepted at the call."""
    stored = row(name)
    message = payloads.from_payload(stored.payload, stored.id)
    options["headers"] = message.headers | options.get("headers", {})
    changed = EncodedMessage(
        body=message.body, options=message.options | options, declared=message.declared
    )
    rows(name).update(payload=payloads.to_payload(changed, stored.id))


def count_publishes(monkeypatch):
    publish, ids = Broker.publish_all, []

    def counting(broker, messages, **options):
        ids.extend(each.options["headers"]["id"] for each in messages)
        return publish(broker, messages, **options)

    monkeypatch.setattr(Broker, "publish_all", counting)
    return ids


@pytest.mark.usefixtures("as_in_production")
@pytest.mark.parametrize("block", [transaction.atomic, nullcontext])
def test_call_raises_what_rabbitmq_cannot_carry(rabbit, block):
    published = []

    def note(headers, **_):
        published.append(headers["id"])

    signals.after_task_publish.connect(note)
    with block():
        for options, error in UNENCODABLE.values():
            with pytest.raises(error):
                rabbit.shop.echo.apply_async(["bad"], **options)
        rabbit.delay("ordinary", priority=255, headers={"trace": "x" * 100_000}, ignored=object())
    signals.after_task_publish.disconnect(note)

    assert named() == named(state="sent") == published == ["ordinary"]


def test_call_raises_only_what_redis_cannot_carry(outbox):
    with transaction.atomic():
        with pytest.raises(TypeError) as raised:
            outbox.delay("bad", headers={"user": object()})
        outbox.delay("ordinary", priority=300, headers={"id2": UUID(int=7), "x": "x" * 200_000})

    assert "'user'" in raised.value.__notes__[0]
    assert named() == named(state="sent") == ["ordinary"]


@pytest.mark.parametrize("is_served", [True, False], ids=["claimed", "another service"])
def test_stored_rows_that_rabbitmq_cannot_take_are_held(rabbit, is_served):
    stored = {
        "uuid": ({"headers": {"request_id": UUID(int=7)}}, "EncodeError"),
        "priority": ({"priority": 300}, "EncodeError"),
        "long id": ({"correlation_id": "i" * 300}, "EncodeError"),
        "long key": ({"routing_key": "q" * 300}, "EncodeError"),
        "large header": ({"headers": {"trace": "x" * 200_000}}, "EncodeError"),
        "expiry": ({"expiration": TWENTY_YEARS_S}, "PreconditionFailed"),
    }
    if not is_served:
        rabbit.see_worker("old", claims=False)
    rabbit.save(*stored, "ordinary")
    for name, (options, _) in stored.items():
        store_with(name, **options)

    rabbit.sweep(LEASE_US)

    held = rows().filter(state="held", reason="refused", sends=0)
    assert dict(held.values_list("task_id", "error")) == {k: v[1] for k, v in stored.items()}
    assert named(state="sent") == ["ordinary"]
    assert rabbit.length() == 1


def test_caller_holds_what_rabbitmq_refuses_and_goes_on(rabbit):
    other = rabbit.declare(".other", {"x-max-priority": 5})
    with transaction.atomic():
        rabbit.delay("expiry", expires=TWENTY_YEARS_S)
        rabbit.delay("reserved name", queue="amq.reserved")
        rabbit.delay("other arguments", queue=Queue(other))
        rabbit.delay("same transaction")
    rabbit.send("next transaction")

    assert named(state="sent") == ["next transaction", "same transaction"]
    assert dict(rows().filter(state="held", reason="refused").values_list("task_id", "error")) == {
        "expiry": "PreconditionFailed",
        "reserved name": "AccessRefused",
        "other arguments": "PreconditionFailed",
    }

    with rabbit.shop.app.connection_for_write() as connection:
        connection.default_channel.queue_delete(other)
    row_changes.send_again(rows("other arguments"))
    rabbit.sweep(1)
    assert rabbit.length(".other") == 1


def partly_full_route(rabbit, route):
    """Return the options of a task that a full queue refuses, while `.copies` receives it."""
    orders = Exchange(f"{rabbit.shop.queue}.orders", "topic")
    copies = rabbit.declare(".copies", exchange=orders, key="paid")
    if route == "dead letters":
        dead_letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": copies}
        full = rabbit.declare("", FULL | dead_letters | {"x-overflow": "reject-publish-dlx"})
        return {"queue": full}
    if route == "header":
        return {"queue": rabbit.declare("", FULL), "headers": {"CC": [copies]}}
    rabbit.declare("", FULL, exchange=orders, key="paid")
    if route == "unknown binding":
        del rabbit.shop.app.amqp.queues[copies]
    return {}


@pytest.mark.guarantee(name="celery-outbox")
@pytest.mark.parametrize("sender", ["caller", "sweeper"])
@pytest.mark.parametrize("route", ["two queues", "unknown binding", "dead letters", "header"])
def test_nack_that_may_be_partial_is_not_repeated(rabbit, route, sender):
    options = partly_full_route(rabbit, route)
    (rabbit.send if sender == "caller" else rabbit.save)("receipt", **options)
    rabbit.sweep_twice()

    assert named(state="held", reason="partly_refused", sends=1) == ["receipt"]
    assert row("receipt").error == "MessageNacked"
    assert rabbit.length(".copies") == 1


@pytest.mark.usefixtures("as_in_production")
def test_successor_that_is_partly_refused_without_its_database_is_held(rabbit, monkeypatch):
    options, save = partly_full_route(rabbit, "unknown binding"), NewMessages.save
    run = SimpleNamespace(successor_id=lambda _: "successor")

    def fail_once(*_):
        monkeypatch.setattr(NewMessages, "save", save)
        raise StoreUnavailable("the database is down")

    monkeypatch.setattr(NewMessages, "save", fail_once)
    monkeypatch.setattr(autocommit, "relay", SimpleNamespace(current=object))
    monkeypatch.setattr(autocommit, "current_run", SimpleNamespace(get=lambda: run))
    rabbit.delay("receipt", **options)

    assert named(state="held", reason="partly_refused") == ["receipt"]
    assert rabbit.length(".copies") == 1


def test_full_queue_costs_one_try_and_gets_its_messages_once_it_has_room(rabbit, monkeypatch):
    full = rabbit.declare(".full", FULL | {"x-max-length": 3})
    rabbit.send(*numbered(3, "first"), queue=full)
    waiting = numbered(3, "later")
    rabbit.save(*waiting, queue=full)
    rabbit.clocks.advance_database(10)
    rabbit.save("other queue")
    tried = count_publishes(monkeypatch)

    rabbit.sweep(LEASE_US)
    assert tried == [waiting[0], "other queue"]
    assert named(state="saved", error="Unroutable", is_suspect=False, sends=0) == waiting

    with rabbit.shop.app.connection_for_write() as connection:
        connection.default_channel.queue_purge(full)
    rabbit.sweep(LEASE_US)
    assert named(task_id__in=waiting, state="sent", sends=1) == waiting
    assert rabbit.length(".full") == 3


def test_full_quorum_queue_keeps_its_messages_waiting(rabbit):
    rabbit.declare("", FULL | {"x-max-length": 1, "x-queue-type": "quorum"})
    names = numbered(20)
    for name in names:
        rabbit.send(name)

    waiting = named(state="saved", error="Unroutable")
    assert waiting
    assert sorted(waiting + named(state="sent")) == names
    assert rabbit.length() == len(names) - len(waiting)


def test_message_that_is_too_large_for_its_queue_holds_up_no_smaller_one(rabbit):
    rabbit.declare("", {"x-max-length-bytes": 1000, "x-overflow": "reject-publish"})
    with transaction.atomic():
        rabbit.shop.echo.apply_async(["x" * 2000], task_id="large")
        rabbit.delay("small")

    assert (named(state="saved"), named(state="sent")) == (["large"], ["small"])


def test_message_that_redis_refuses_is_no_outage(fragile_outbox, own_redis):
    with own_redis.client() as client:
        client.set("taken", "by a string")
        fragile_outbox.send("wrong type", queue="taken", declare=[])
        fragile_outbox.send("next")
        client.execute_command(
            "ACL", "SETUSER", "default", "resetkeys", "~[^d]*", "~d[^e]*", "~de[^n]*"
        )
        fragile_outbox.send("denied", queue="denied", declare=[])
        fragile_outbox.send("last")

    assert named(state="sent") == ["last", "next"]
    assert named(state="saved", error="Unroutable") == ["wrong type"]
    assert named(state="held", reason="refused", error="NoPermissionError") == ["denied"]


def test_message_that_one_of_its_redis_queues_refuses_is_not_repeated(fragile_outbox, own_redis):
    outbox, exchange = fragile_outbox, Exchange("orders", "topic")
    own, unknown = Queue(outbox.shop.queue, exchange, "paid"), Queue("taken", exchange, "paid")
    outbox.shop.app.amqp.queues.add(own)
    outbox.see_worker()
    with outbox.shop.app.connection_for_write() as connection:
        unknown(connection.default_channel).declare()
    with own_redis.client() as client:
        client.set("taken", "by a string")

    outbox.send("receipt")
    outbox.sweep_twice()

    assert outbox.shop.waiting() == named(state="held", reason="partly_refused") == ["receipt"]


def test_full_redis_that_still_renews_an_expiry_is_an_outage(fragile_outbox, own_redis):
    outbox = fragile_outbox
    outbox.shop.app.amqp.queues.add(Queue(outbox.shop.queue, expires=600))
    outbox.send("declares the queue")
    with own_redis.client() as client:
        client.config_set("maxmemory", 1)
        outbox.send("refused")
        client.config_set("maxmemory", 0)
    outbox.sweep(LEASE_US)

    assert outbox.shop.waiting() == ["declares the queue", "refused"]


def test_message_whose_publishes_get_no_reply_goes_behind_the_others(outbox, shop):
    outbox.save("breaks the connection", "untried", "new")
    rows("breaks the connection").update(error="OutcomeUnknown", sends=1)
    rows("untried").update(error="OutcomeUnknown")

    outbox.sweep(LEASE_US)

    assert shop.waiting() == ["untried", "new", "breaks the connection"]
