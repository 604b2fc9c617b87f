"""A store that forgets part of a queue causes a loss report, and ordinary work causes none."""

from __future__ import annotations

import secrets
from collections.abc import Callable

import kombu
import pytest
from django.db import connections

from coordination import Message, Postpone, conf, queue, registry
from coordination.base.observer.losses.tables import LossReport
from coordination.base.observer.records import Violation
from coordination.queues.observe import continuity
from coordination.queues.observe.auditor import QueueAuditor
from coordination.queues.stores.backends import depth_readers, queue_store
from coordination.queues.stores.rabbitmq import topology
from coordination.queues.stores.redis.keys import keys_of
from tests.support.databases import ALIASES
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import drained, one
from tests.support.queues.observation import (
    _django_db_helper,
    audit,
    observe_and_audit,
    work,
)
from tests.support.queues.stores import SQLITE
from tests.support.waiting import until

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

TABLES = ("concord_queue", "concord_queue_tally", "concord_queue_message")


def losses(name: str = "a") -> list[int]:
    """Return the number of lost messages in each report about a queue."""
    return [
        each.lost.get("messages", 0)
        for each in LossReport.objects.order_by("id")
        if each.names == [["queue", f"{each.store} {name}"]]
    ]


def sql(store: str, text: str, *params: object) -> list[tuple[object, ...]]:
    with connections["default" if store == "database" else SQLITE].cursor() as cursor:
        cursor.execute(text, params)
        return cursor.fetchall() if cursor.description else []


def back_up(store: str) -> Callable[[], None]:
    """Copy the queue `a` without its events, and return a function that puts the copy back."""
    if store == "redis":
        call = registry.redis_store(store).call
        dumps = {key: call("DUMP", key) for key in keys_of("a") if not key.endswith(":events")}

        def restore_keys() -> None:
            call("DEL", *dumps)
            for key in filter(dumps.get, dumps):
                call("RESTORE", key, 0, dumps[key])

        return restore_keys
    tables = {table: sql(store, f"SELECT * FROM {table}") for table in TABLES}

    def restore_rows() -> None:
        for table, rows in tables.items():
            sql(store, f"DELETE FROM {table}")
            for row in rows:
                sql(store, f"INSERT INTO {table} VALUES ({', '.join(['%s'] * len(row))})", *row)

    return restore_rows


@pytest.mark.parametrize("traffic", [0, 80])
@pytest.mark.parametrize("backed_up", [0, 5])
def test_deleted_or_restored_queue_is_one_loss(
    any_store: str, backed_up: int, traffic: int
) -> None:
    q = queue("a")
    if backed_up:
        q.publish_many(range(backed_up))
    restore = back_up(any_store)
    q.publish_many(range(50))
    assert observe_and_audit().state == "HOLDS"
    restore()
    if traffic:
        q.publish_many(range(traffic))

    assert observe_and_audit().state != "HOLDS"
    assert losses() == [50]
    q.publish("later")
    observe_and_audit()
    assert losses() == [50]


def test_forgotten_acks_are_a_loss_of_no_message(any_store: str) -> None:
    queue("a").publish_many(range(3))
    restore = back_up(any_store)
    drained(queue("a"))
    observe_and_audit()
    restore()
    audit()

    assert losses() == [0]


def test_ordinary_work_and_late_events_are_no_loss(any_store: str) -> None:
    q = queue("a", max_attempts=2)
    for action in (q.redrive, q.purge):
        work()
        q.publish_many([Message("x", dedup_id="once")] * 2)
        audit()
        action()
        verdict = observe_and_audit()

    assert (verdict.state, LossReport.objects.count()) == ("HOLDS", 0)
    (comparison,) = verdict.evidence["comparisons"]
    assert (comparison["store"], comparison["names"]) == (any_store, 2)


@pytest.mark.parametrize("stage", [3, 4, 9])
@pytest.mark.parametrize("any_store", ["database_only", "sqlite_only"], indirect=True)
def test_impossible_stage_is_a_violation(any_store: str, stage: int) -> None:
    queue("a").publish("x")
    sql(any_store, "UPDATE concord_queue_message SET stage = %s", stage)
    audit()

    assert Violation.objects.get().kind == "misplaced"


def test_deleted_block_is_found_in_a_queue_too_large_to_count(redis_only, monkeypatch) -> None:
    monkeypatch.setattr("coordination.queues.stores.redis.message_counter.BLOCKS_MAX", 1)
    for number in range(4):
        queue("a").publish(number)
    one(queue("a"))
    assert observe_and_audit().state == "UNPROVEN"
    registry.redis_store("redis").call("LPOP", keys_of("a")[-3])

    assert audit().state == "VIOLATED"


class BrokerQueue:
    """A RabbitMQ queue with 20 messages that the auditor has seen."""

    def __init__(self) -> None:
        self.name = f"audited-{secrets.token_hex(4)}"
        self.queue = queue(self.name, using="rabbitmq")
        (self.reader,) = depth_readers()
        self.reader.names = lambda: [self.name]  # Other tests share the broker.
        self.queue.publish_many(range(20))
        self.audit_at(20)

    def audit_at(self, ready: int) -> None:
        until(lambda: (depth := self.reader.depth(self.name)) and depth.ready == ready)
        audit(QueueAuditor("default", counters=[self.reader], imported=[]))

    def consume(self, count: int) -> list[str]:
        messages = [one(self.queue) for _ in range(count)]
        self.queue.ack(messages)
        store = queue_store("rabbitmq")
        store.requeue_prefetched(store.declare(self.name, {}))
        return [each.id for each in messages]


@pytest.fixture
def broker(rabbitmq_queues: str, monkeypatch: pytest.MonkeyPatch) -> BrokerQueue:
    monkeypatch.setattr(continuity, "CONFIRM_US", 0)
    return BrokerQueue()


@pytest.mark.parametrize("damage", ["queue_purge", "queue_delete"])
def test_rabbitmq_queue_emptied_on_the_broker_is_a_loss(broker, rabbitmq_url, damage) -> None:
    broker.consume(5)
    broker.audit_at(15)
    assert losses(broker.name) == []
    with kombu.Connection(rabbitmq_url) as connection:
        getattr(connection.channel(), damage)(topology.queue_name(broker.name))
    broker.audit_at(0)
    broker.audit_at(0)

    assert losses(broker.name) == [15]


@pytest.mark.soak
def test_rabbitmq_postponements_are_no_loss_and_reach_no_delivery_limit(broker) -> None:
    attempts = []

    def postpone_one(message):
        if message.body == 0:
            attempts.append(message.attempts)
            if len(attempts) < 200:
                raise Postpone(0)

    with running(broker.queue, postpone_one):
        for calls in range(20, 201, 20):
            until(lambda calls=calls: len(attempts) >= calls)
            broker.audit_at(0)

    assert attempts == [1] * 200
    assert losses(broker.name) == []


def test_rabbitmq_purge_by_an_operator_is_no_loss(broker) -> None:
    broker.queue.purge()
    broker.audit_at(0)

    assert losses(broker.name) == []


def test_rabbitmq_browsing_only_postpones_the_check(broker, rabbitmq_url) -> None:
    store = queue_store("rabbitmq")
    assert len(list(store.scan(store.declare(broker.name, {})))) == 20
    broker.audit_at(20)
    with kombu.Connection(rabbitmq_url) as connection:
        connection.channel().queue_purge(topology.queue_name(broker.name))
    broker.audit_at(0)
    assert losses(broker.name) == []
    outflow = f"concord:{{rabbitmq:rabbitmq:{broker.name}}}:outflow"
    registry.redis_store(conf.current().default).call("HSET", outflow, "browsed", 0)
    broker.audit_at(0)

    assert losses(broker.name) == [20]
