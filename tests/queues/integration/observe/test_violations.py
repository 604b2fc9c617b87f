"""The auditor reports VIOLATED for each kind of corruption injected into a store, and identifies
it.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from coordination import queue
from coordination.base.observer.losses.tables import LossReport
from coordination.base.observer.operations import acknowledge
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.records import Violation
from coordination.base.observer.tables import Event
from coordination.queues.observe.checker import QueueViolationKind
from coordination.queues.stores.redis.keys import keys_of
from tests.support.connections.own_redis import OwnRedis
from tests.support.databases import ALIASES
from tests.support.observing.observer_steps import run_sql
from tests.support.queues.consumption import one
from tests.support.queues.observation import (
    _django_db_helper,
    an_importer,
    audit,
    delete_row,
    observe_and_audit,
    record,
    work,
)

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def violation() -> Violation:
    """Return the only violation."""
    return Violation.objects.get(verdict="queue_balance")


def _vanish(store: str, own_redis: OwnRedis | None, message: str) -> None:
    """Delete a message directly from the store's data, bypassing the queue API."""
    if own_redis is None:
        delete_row(store, message)
        return
    client = own_redis.client()
    client.hdel(keys_of("a")[1], message)
    client.zrem(keys_of("a")[2], message)


@pytest.fixture
def redis_of(request: pytest.FixtureRequest, any_store: str) -> OwnRedis | None:
    """Return the Redis server if the store is Redis, otherwise None."""
    found: OwnRedis | None = request.getfixturevalue("own") if any_store == "redis" else None
    return found


def test_deleted_message_is_a_violation_naming_it(
    any_store: str, redis_of: OwnRedis | None
) -> None:
    work()
    gone = queue("a").publish("gone", priority=1)
    assert observe_and_audit().state == "HOLDS"
    _vanish(any_store, redis_of, gone)
    verdict = audit()
    found = violation()

    assert (verdict.state, verdict.violations) == ("VIOLATED", 1)
    assert (found.gid, found.kind) == (f"{any_store} a", QueueViolationKind.UNBALANCED)
    assert gone in found.sentence
    assert (found.evidence["messages"], found.evidence["census"]["missing"]) == ([gone], 1)
    assert record("a").disputed == found.sentence
    assert audit().violations == 1


def test_deleted_redis_message_block_is_a_violation(own: OwnRedis) -> None:
    ids = queue("a").publish_many(range(7))
    observe_and_audit()
    own.client().lpop(keys_of("a")[-3])
    verdict = audit()
    found = {each.kind: each for each in Violation.objects.all()}

    assert verdict.state == "VIOLATED"
    assert found[QueueViolationKind.UNBALANCED].evidence["messages"] == sorted(ids)
    assert found[QueueViolationKind.UNDELIVERABLE].sentence


def test_undeliverable_message_is_a_violation(own: OwnRedis) -> None:
    message = queue("a").publish("x", priority=1)
    observe_and_audit()
    own.client().zrem(keys_of("a")[2], message)

    assert audit().state == "VIOLATED"
    assert violation().kind == QueueViolationKind.UNDELIVERABLE


def test_surplus_message_is_a_violation(database_only: str) -> None:
    queue("a").publish("x")
    observe_and_audit()
    run_sql("UPDATE concord_queue_tally SET published = 0")

    assert audit().state == "VIOLATED"
    assert (
        violation().sentence
        == "1 message is in the queue without having been published or moved to it"
    )


def _again(kind: str) -> None:
    """Append a copy of the last event of this type to its queue's events."""
    last = Event.objects.filter(kind=kind).order_by("-id")[0]
    version = max(
        (event.data.get("version", 0) for event in Event.objects.filter(object="queue")), default=0
    )
    more = {"version": version + 1} if version else {}
    Event.objects.create(
        kind=kind,
        object="queue",
        name=f"{last.name}9",
        version=1,
        at=last.at,
        data=last.data | {"op": "other"} | more,
    )


PLANTED: dict[QueueViolationKind, Callable[[], None]] = {
    QueueViolationKind.ACKED_TWICE: lambda: _again("message.acked"),
    QueueViolationKind.AFTER_ACK: lambda: _again("message.taken"),
}


@pytest.mark.parametrize("kind", PLANTED)
@pytest.mark.parametrize("at_once", [True, False])
def test_effect_after_ack_is_a_violation_naming_the_message(
    any_store: str, kind: QueueViolationKind, at_once: bool
) -> None:
    q = queue("a")
    id_ = q.publish("x")
    one(q).ack()
    drain(an_importer().step)
    if not at_once:
        assert observe_and_audit().state == "HOLDS"
    PLANTED[kind]()
    verdict = observe_and_audit()
    found = violation()

    assert (verdict.state, verdict.violations) == ("VIOLATED", 1)
    assert (found.gid, found.kind) == (f"{any_store} a", kind)
    assert id_ in found.sentence
    assert found.evidence["acked"]["acked"] is True


def test_delivery_to_two_consumers_is_a_violation(any_store: str) -> None:
    q = queue("a")
    q.publish("x")
    taken = one(q)
    drain(an_importer().step)
    _again("message.taken")
    verdict = observe_and_audit()

    assert verdict.state == "VIOLATED"
    assert violation().kind == QueueViolationKind.DELIVERED_TWICE
    taken.ack()


def test_verdict_holds_after_acknowledgement_until_the_next_violation(database_only: str) -> None:
    q = queue("a")
    first, second = q.publish_many(["x", "y"])
    observe_and_audit()
    delete_row("database", first)
    audit()
    acknowledge([violation().id], actor="m.keller", reason="restored by hand")
    assert LossReport.objects.get().lost == {"messages": 1}
    run_sql("UPDATE concord_loss SET acknowledged_at = now()")
    verdict = audit()

    assert (verdict.state, verdict.acknowledged, record("a").disputed) == ("HOLDS", 1, "")
    delete_row("database", second)
    assert audit().state == "VIOLATED"
    assert record("a").disputed
