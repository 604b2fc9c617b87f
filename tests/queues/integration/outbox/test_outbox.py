"""A message published inside `atomic()` is published if and only if the transaction commits."""

import os
import secrets
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from asgiref.sync import async_to_sync
from django.conf import settings as django_settings
from django.db import connections, transaction
from pytest_django import Settings

from coordination import Message, queue
from coordination.connections.django_db import deadlines
from coordination.exceptions import InvalidArgument, NotSupportedByStore, StoreUnavailable
from coordination.management.subcommands import sweep
from coordination.queues.api import Queue
from coordination.queues.outbox import relay
from coordination.queues.outbox.tables import OutboxMessage
from tests.support.connections.own_redis import OwnRedis, unresponsive
from tests.support.databases import ALIASES
from tests.support.deadlines import GENEROUS_S
from tests.support.management.sweep_loops import sweeping
from tests.support.queues.consumption import balanced, drained, one
from tests.support.queues.outbox import committed_and_killed, make_due, rows
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture
def own(own_redis: OwnRedis, settings: Settings) -> OwnRedis:
    stores = django_settings.COORDINATION["STORES"]
    store = {"BACKEND": "redis", "LOCATION": own_redis.url, "OPTIONS": {"DEADLINE": GENEROUS_S}}
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores | {"redis": store}}
    return own_redis


@pytest.fixture
def long_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a postponed message from becoming due by itself on a busy machine."""
    monkeypatch.setattr(relay, "BACKOFF_MS", relay.BACKOFF_MS_MAX)


@pytest.fixture
def q() -> Queue:
    return queue(f"test:{secrets.token_hex(4)}", using="redis")


@pytest.mark.cases(quick=1)
@pytest.mark.parametrize("using", ["default", "bank_a"])
def test_message_is_published_on_commit(own: OwnRedis, q: Queue, using: str) -> None:
    with transaction.atomic(using=using):
        id_ = q.publish({"n": 1}, headers={"h": 1}, priority=3)
        q.publish_many(["a", "b"])
        assert q.stats().held == 0
        assert len(rows(using)) == 3
    message = one(q)
    assert (message.id, message.body, message.priority) == (id_, {"n": 1}, 3)
    message.ack()
    assert [each.body for each in drained(q)] == ["a", "b"]
    assert rows(using) == []
    balanced(q)


def test_rollback_discards_the_message(own: OwnRedis, q: Queue) -> None:
    with pytest.raises(RuntimeError), transaction.atomic():
        q.publish("never")
        async_to_sync(q.apublish)("nor this")
        raise RuntimeError
    assert q.stats().held == 0
    assert rows() == []


def test_commit_during_store_outage_loses_nothing(own: OwnRedis, q: Queue) -> None:
    q.publish("before")
    own.kill()
    with transaction.atomic():
        ids = q.publish_many(["first", "second"], op_id="order-1")
    waiting = rows()
    assert [message for message, _, _ in waiting] == ids
    assert waiting[0][1] == 1
    assert waiting[0][2].startswith("store_unavailable: ")
    assert relay.relay("default") <= 0
    own.start()
    make_due()
    sweep.handle({"once": True})
    assert [each.body for each in drained(q)] == ["first", "second"]
    assert rows() == []


def test_outbox_accepts_undeclared_queue_during_outage(own: OwnRedis) -> None:
    own.kill()
    with transaction.atomic():
        queue("never:seen:before", using="redis", max_attempts=9).publish("x")
    own.start()
    make_due()
    assert relay.relay("default") == 1
    assert queue("never:seen:before", using="redis").declared.max_attempts == 9


def test_relay_killed_before_deleting_rows_publishes_once(own: OwnRedis, q: Queue) -> None:
    with transaction.atomic():
        q.publish("x")
        row = OutboxMessage.objects.get()
    one(q).ack()
    row.id = None  # type: ignore[assignment]
    row.save(force_insert=True)
    assert relay.relay("default") == 1
    assert q.stats().held == 0
    balanced(q)


@pytest.mark.usefixtures("long_backoff")
def test_rejected_message_stays_with_its_error_and_blocks_no_other(own: OwnRedis, q: Queue) -> None:
    full = queue(f"{q.name}:full", using="redis", max_length=1)
    full.publish("x")
    with transaction.atomic():
        full.publish("y", group="g")
        full.publish("z", group="g")
        q.publish("goes on")
    assert one(q).body == "goes on"
    (first, second) = rows()
    assert first[2].startswith("queue_full: ")
    assert second[1] == 0
    assert len(drained(full)) == 1
    make_due()
    assert relay.relay("default") == 1
    make_due()
    assert [each.body for each in drained(full)] == ["y"]
    assert relay.relay("default") == 1
    assert [each.body for each in drained(full)] == ["z"]


def test_op_id_publishes_once_across_transactions(own: OwnRedis, q: Queue) -> None:
    for _ in range(2):
        with transaction.atomic():
            q.publish("x", op_id="task-1")
    q.publish("x", op_id="task-1")
    assert len(drained(q)) == 1


def test_op_id_is_scoped_to_its_queue(own: OwnRedis, q: Queue) -> None:
    other = queue(f"{q.name}:other", using="redis")
    with transaction.atomic():
        ids = {each.publish(each.name, op_id="order-7") for each in (q, other)}
    assert len(ids) == 2
    for each in (q, other):
        assert [message.body for message in drained(each)] == [each.name]


def test_op_id_reused_with_other_messages_is_rejected(own: OwnRedis, q: Queue) -> None:
    own.kill()
    with transaction.atomic():
        ids = q.publish_many(["a", "b"], op_id="order-7")
        for other in (["a"], ["a", "c"]):
            with pytest.raises(InvalidArgument, match="op_id"):
                q.publish_many(other, op_id="order-7")
    with transaction.atomic():
        assert q.publish_many(["a", "b"], op_id="order-7") == ids
        with pytest.raises(InvalidArgument, match="op_id"):
            q.publish("c", op_id="order-7")
    own.start()
    make_due()
    assert relay.relay("default") == 2
    with transaction.atomic():
        q.publish("c", op_id="order-7")  # the outbox row is gone, so only the store can detect it
    ((_, _, error),) = rows()
    assert error.startswith("invalid_argument: ")
    assert [each.body for each in drained(q)] == ["a", "b"]
    balanced(q)


@pytest.mark.parametrize("first", ["directly", "with a commit"])
def test_op_id_publishes_once_inside_and_outside_a_transaction(
    own: OwnRedis, q: Queue, first: str
) -> None:
    def with_a_commit() -> list[str]:
        with transaction.atomic():
            return q.publish_many(["a", "b"], op_id="order-7")

    def directly() -> list[str]:
        return q.publish_many(["a", "b"], op_id="order-7")

    calls = [directly, with_a_commit] if first == "directly" else [with_a_commit, directly]
    ids = [call() for call in calls]
    assert ids[0] == ids[1]
    assert rows() == []
    assert [each.body for each in drained(q)] == ["a", "b"]
    balanced(q)


def test_batch_is_relayed_atomically(own: OwnRedis, q: Queue) -> None:
    bound = queue(f"{q.name}:bound", using="redis", max_length=3)
    bound.publish("in the way")
    with transaction.atomic():
        bound.publish_many(range(3), op_id="order-7")
    assert bound.stats().held == 1
    assert [error.partition(":")[0] for _, _, error in rows()] == ["queue_full"] * 3
    one(bound).ack()
    make_due()
    assert relay.relay("default") == 3
    assert [each.body for each in drained(bound)] == [0, 1, 2]
    balanced(bound)


def test_group_keeps_order_when_publisher_dies_before_relaying(own: OwnRedis, q: Queue) -> None:
    committed_and_killed(lambda: q.publish("first", group="g"))
    with transaction.atomic():
        q.publish("other", group="h")
        q.publish("second", group="g")
    assert [each.body for each in drained(q) if each.group == "g"] == ["first", "second"]
    assert rows() == []


def test_relay_that_locked_a_group_also_publishes_its_later_messages(
    own: OwnRedis, q: Queue
) -> None:
    committed_and_killed(lambda: q.publish_many([Message("first", group="g"), Message("x")]))
    in_hand, go_on = threading.Event(), threading.Event()

    def relays_slowly() -> int:
        with transaction.atomic():
            held = OutboxMessage.objects.select_for_update().filter(first=None)
            assert len(held) == 1
            in_hand.set()
            assert go_on.wait(20)
        try:
            return relay.relay("default", held[0].op)
        finally:
            connections.close_all()

    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(relays_slowly)
        assert in_hand.wait(20)
        with transaction.atomic():
            q.publish("second", group="g")
        assert relay.relay("default") == 0
        assert q.stats().held == 0
        go_on.set()
        assert slow.result(20) == 3
    assert [each.body for each in drained(q)] == ["first", "x", "second"]


@pytest.mark.usefixtures("long_backoff")
def test_batches_spanning_groups_do_not_block_each_other(own: OwnRedis, q: Queue) -> None:
    own.kill()
    for number in range(2):
        with transaction.atomic():
            q.publish_many([Message(number, group="g"), Message(number, group="h")])
    first, second = OutboxMessage.objects.filter(number=1).order_by("id")
    # Interleave the row ids, as two concurrent transactions could.
    OutboxMessage.objects.filter(id=first.id).update(id=-1 - first.id)
    OutboxMessage.objects.filter(id=second.id).update(id=first.id)
    OutboxMessage.objects.filter(id=-1 - first.id).update(id=second.id)
    own.start()
    make_due()
    assert relay.relay("default") == 4
    assert [each.body for each in drained(q)] == [0, 0, 1, 1]


def test_unreachable_store_does_not_block_other_stores(
    own: OwnRedis, q: Queue, settings: Settings
) -> None:
    stores = django_settings.COORDINATION["STORES"]
    away = {"BACKEND": "redis", "LOCATION": "redis://127.0.0.1:1/0", "OPTIONS": {"DEADLINE": 0.2}}
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores | {"away": away}}
    lost = queue(f"{q.name}:lost", using="away")
    committed_and_killed(*(lambda: lost.publish("x") for _ in range(relay.BATCH_SIZE + 50)))
    committed_and_killed(lambda: q.publish("mine"))
    for _ in range(2):
        relay.relay_all()
    assert [each.body for each in drained(q)] == ["mine"]
    assert not OutboxMessage.objects.exclude(error__startswith="store_unavailable: ").exists()
    assert OutboxMessage.objects.filter(attempts__gt=0).count() == 1


@pytest.mark.usefixtures("long_backoff")
def test_frozen_store_delays_only_the_first_commit(own: OwnRedis, q: Queue) -> None:
    q.publish("before")
    with unresponsive(own):
        for number in range(4):
            with transaction.atomic():
                q.publish(number)

    assert [attempts for _, attempts, _ in rows()] == [1, 0, 0, 0]
    assert relay.relay_all() == 3, "a sweeper tries the untried ones"
    make_due()
    relay.relay_all()
    assert {each.body for each in drained(q)} == {"before", 0, 1, 2, 3}
    assert rows() == []


def test_blocked_database_does_not_delay_the_outbox_of_another(
    own: OwnRedis, q: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deadlines, "STATEMENT_MS", 600_000)
    with monkeypatch.context() as killed:
        killed.setattr(relay, "relay", lambda *_: 0)
        with transaction.atomic(using="bank_a"):
            q.publish("mine")
    with ExitStack() as running, transaction.atomic():
        connections["default"].cursor().execute("LOCK TABLE concord_outbox")
        running.enter_context(sweeping())
        until(lambda: rows("bank_a") == [])


def test_lost_connection_is_reported_as_not_applied(own: OwnRedis, q: Queue) -> None:
    with transaction.atomic():
        with socket.socket(fileno=os.dup(connections["default"].connection.fileno())) as raw:
            raw.shutdown(socket.SHUT_RDWR)
        with pytest.raises(StoreUnavailable):
            q.publish("lost")
        transaction.set_rollback(True)


@pytest.mark.usefixtures("long_backoff")
def test_paused_queue_does_not_block_other_queues(own: OwnRedis, q: Queue) -> None:
    paused = queue(f"{q.name}:paused", using="redis")
    paused.pause()
    committed_and_killed(*(lambda: paused.publish("x") for _ in range(relay.BATCH_SIZE + 50)))
    committed_and_killed(lambda: q.publish("mine"))
    for _ in range(2):
        relay.relay_all()
    assert [each.body for each in drained(q)] == ["mine"]
    paused.resume()
    make_due()
    assert relay.relay("default") == relay.BATCH_SIZE


@pytest.mark.usefixtures("long_backoff")
def test_sqlite_outbox_keeps_order_and_postpones(
    own: OwnRedis, q: Queue, sqlite_queues: str
) -> None:
    own.kill()
    for number in range(3):
        with transaction.atomic(using=sqlite_queues):
            q.publish_many([Message(number, group="g"), Message(number)], op_id=str(number))
    assert {error.partition(":")[0] for *_, error in rows(sqlite_queues)} == {
        "store_unavailable",
        "",
    }
    make_due(sqlite_queues)
    assert relay.relay(sqlite_queues) == 0
    assert "" not in {error for *_, error in rows(sqlite_queues)}
    own.start()
    make_due(sqlite_queues)
    assert relay.relay(sqlite_queues) == 6
    assert [each.body for each in drained(q) if each.group] == [0, 1, 2]
    assert rows(sqlite_queues) == []


@pytest.mark.usefixtures("long_backoff")
def test_paused_queue_is_tried_once_for_all_its_publications(own: OwnRedis, q: Queue) -> None:
    q.pause()
    committed_and_killed(*(lambda: q.publish("x") for _ in range(3)))
    assert relay.relay("default") == 0
    assert sorted(attempts for _, attempts, _ in rows()) == [0, 0, 1]
    assert {error.partition(":")[0] for *_, error in rows()} == {"queue_paused"}
    assert relay.relay("default") == 0


def test_within_selects_among_open_transactions(own: OwnRedis, q: Queue) -> None:
    with transaction.atomic(), transaction.atomic(using="bank_a"):
        with pytest.raises(InvalidArgument, match="within="):
            q.publish("x")
        q.publish("x", within="bank_a")
        assert len(rows("bank_a")) == 1
    assert len(drained(q)) == 1


@pytest.fixture
def without_a_table(tmp_path: Path) -> Iterator[str]:
    connections.settings["bare"] = connections.settings["default"] | {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": tmp_path / "bare.sqlite3",
        "OPTIONS": {},
    }
    try:
        yield "bare"
    finally:
        connections["bare"].close()
        del connections["bare"], connections.settings["bare"]


def test_missing_outbox_table_error_names_the_fix(
    own: OwnRedis, q: Queue, without_a_table: str
) -> None:
    with transaction.atomic(using=without_a_table):
        with pytest.raises(NotSupportedByStore, match=r"migrate --database=bare"):
            q.publish("x")
        with connections[without_a_table].cursor() as cursor:
            cursor.execute("SELECT 1")
    assert q.stats().held == 0
    relay.relay_all()
