"""Many messages share a round trip and a record, and large ones do not."""

import json
from types import SimpleNamespace

import pytest
from django.db import transaction
from kombu import Exchange, Queue

from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox.sending import publishing, sent_marks
from coordination.celery_outbox.sweeper import job, saved_rows
from coordination.connections.celery import addresses as celery_addresses
from coordination.connections.celery.broker import Broker
from tests.support.celery_outbox.in_process import LocalApp
from tests.support.celery_outbox.stopped_clocks import (
    DAY_US,
    LEASE_US,
    SECOND_US,
    StoppedOutbox,
    named,
    numbered,
    row,
    rows,
)

pytestmark = pytest.mark.django_db(transaction=True)

BATCH_BYTES = 10_000


def record_calls(monkeypatch, owner, name):
    """Return a list that gets the first argument and the result of each call of a method."""
    calls, method = [], getattr(owner, name)

    def recording(self, first, *args, **kwargs):
        calls.append((first, result := method(self, first, *args, **kwargs)))
        return result

    monkeypatch.setattr(owner, name, recording)
    return calls


@pytest.fixture
def flush_marks(clocks, monkeypatch):
    """Defer marks as outside a test, until the returned function is called."""
    monkeypatch.setattr(sent_marks, "testmode", SimpleNamespace(active=bool))
    monkeypatch.setattr(sent_marks, "clock", clocks)
    monkeypatch.setattr(sent_marks, "DELAY_S", 3600)
    monkeypatch.setattr(sent_marks, "deferred", deferred := sent_marks.DeferredMarks())
    yield deferred._flush_at_exit
    deferred._flush_at_exit()


def test_one_pipeline_keeps_routes_priorities_prefix_and_order(
    fragile_outbox, own_redis, settings, clocks, monkeypatch
):
    settings.CELERY_BROKER_TRANSPORT_OPTIONS = {"global_keyprefix": "site:"}
    outbox = StoppedOutbox(LocalApp(task_default_queue="plain"), clocks)
    calls = record_calls(monkeypatch, Broker, "publish_all")
    for name in ("left", "right"):
        outbox.shop.app.amqp.queues.add(Queue(name, Exchange("sides"), name))

    with transaction.atomic():
        outbox.delay("first", "second")
        outbox.delay("urgent", priority=3)
        for name in ("left", "right"):
            queue = outbox.shop.app.amqp.queues[name]
            outbox.delay(name, exchange="sides", routing_key=name, declare=[queue])
        outbox.delay("third")

    with own_redis.client() as client:
        found = {
            key: [json.loads(each)["headers"]["id"] for each in client.lrange(key, 0, -1)]
            for key in client.scan_iter(_type="list")
        }
    assert found == {
        "site:plain": ["third", "second", "first"],
        "site:plain\x06\x163": ["urgent"],
        "site:left": ["left"],
        "site:right": ["right"],
    }
    assert len(calls) == 1


def test_message_that_redis_refuses_holds_up_no_other_of_its_pipeline(fragile_outbox, own_redis):
    with own_redis.client() as client:
        client.set("taken", "by a string")

    with transaction.atomic():
        fragile_outbox.delay("before")
        fragile_outbox.delay("refused", queue="taken", declare=[])
        fragile_outbox.delay("after")

    assert fragile_outbox.shop.waiting() == ["before", "after"]
    assert named(state="saved", is_suspect=False) == ["refused"]


def test_deferred_marks_share_a_statement_and_keep_their_times(outbox, clocks, flush_marks):
    outbox.see_worker()
    outbox.send("early")
    clocks.now_s += 1
    outbox.send("late")
    assert named(state="saved") == ["early", "late"]

    flush_marks()

    assert named(state="sent", sends=1, sent_us=clocks.now_us - SECOND_US) == ["early"]
    assert named(state="sent", sends=1, sent_us=clocks.now_us) == ["late"]


def test_mark_is_not_deferred_unless_the_queue_is_claimed(outbox, flush_marks):
    outbox.send("unknown queue")

    assert named(state="sent") == ["unknown queue"]


def test_deferred_mark_respects_what_has_happened_since(outbox, clocks, flush_marks):
    outbox.see_worker()
    outbox.send("ended", "sent twice", "to be rerun")
    rows("ended").update(state="succeeded", starts=1, due_us=1)
    rows("sent twice").update(state="succeeded", starts=1, due_us=1, sends=1, payload=None)
    rows("to be rerun").update(starts=1)

    flush_marks()

    assert named(state="succeeded", sends=1, due_us=1) == ["ended"]
    assert named(sends=2, due_us=clocks.now_us + 30 * DAY_US) == ["sent twice"]
    assert named(state="saved") == ["to be rerun"]


@pytest.mark.usefixtures("as_in_production")
def test_task_outside_a_transaction_needs_only_its_insert(outbox, flush_marks, monkeypatch):
    outbox.see_worker()
    outbox.delay("reads the consumers")
    statements = record_calls(monkeypatch, PortableSql, "rows")

    outbox.delay("second")

    assert len(statements) == 1
    assert outbox.shop.waiting() == ["reads the consumers", "second"]


def test_sweeper_reads_no_more_than_a_batch_of_bytes_at_a_time(outbox, shop, clocks, monkeypatch):
    monkeypatch.setattr(saved_rows, "BATCH_BYTES", BATCH_BYTES)
    sizes = [0, BATCH_BYTES // 2, BATCH_BYTES // 2, 5 * BATCH_BYTES, 0]
    arguments = [f"{number}{'x' * size}" for number, size in enumerate(sizes)]
    with monkeypatch.context() as patch, transaction.atomic():
        patch.setattr(publishing, "_paused_until", float("inf"))
        for name, argument in zip(numbered(len(sizes)), arguments, strict=True):
            shop.echo.apply_async([argument], task_id=name)
    for due_us, name in enumerate(numbered(len(sizes)), 1):
        rows(name).update(due_us=due_us, created_us=due_us)
    statements = record_calls(monkeypatch, PortableSql, "rows")

    job.sweep_all()

    assert shop.waiting() == arguments
    for _, found in statements:
        read = [value for each in found for value in each if isinstance(value, bytes)]
        assert sum(map(len, read)) <= BATCH_BYTES


def test_large_message_has_time_in_proportion_to_its_size(outbox, shop, clocks, monkeypatch):
    monkeypatch.setattr(saved_rows, "BATCH_BYTES", 100)
    read = PortableSql.value

    def read_slowly(self, sql, **params):
        if "substr" in sql:
            clocks.now_s += 1
            assert row("large").due_us > clocks.now_us + LEASE_US
        return read(self, sql, **params)

    monkeypatch.setattr(PortableSql, "value", read_slowly)
    outbox.save("large")
    outbox.sweep(LEASE_US)

    assert shop.waiting() == ["large"]


def test_sweeper_sends_only_the_rows_of_its_brokers_and_after_its_floor(outbox, shop):
    outbox.save("any", "alias", "other", "too early")
    for name in ("alias", "other"):
        rows(name).update(broker=name)
    rows("any").update(broker="")
    rows().update(due_us=2)
    rows("too early").update(due_us=1, broker="")

    saved_rows.send("default", batch_size=9, brokers=["", "alias"], due_after_us=1)

    assert shop.waiting() == ["any", "alias"]
    assert named(state="sent", broker=celery_addresses.of_app(shop.app)) == ["alias", "any"]
