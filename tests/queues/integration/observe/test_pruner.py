"""Old queue history is pruned, and the rest can still be rebuilt."""

from __future__ import annotations

import pytest
from pytest_django import Settings

from coordination import queue
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.tables import Event
from coordination.connections.django_db import database
from coordination.queues.observe.pruner import QueuePruner
from coordination.queues.observe.records import MessageRecord, WatchedMessage
from coordination.queues.observe.writer import QueueProjection
from tests.support.databases import ALIASES
from tests.support.observing.observer_steps import run_sql
from tests.support.queues.consumption import drained, one
from tests.support.queues.observation import (
    _django_db_helper,
    audit,
    observe,
    observe_and_audit,
)

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def grow_old(days: int = 8) -> None:
    for table, column in (("concord_event", "at"), ("concord_message_record", "changed_at")):
        run_sql(f"UPDATE {table} SET {column} = {column} - %s * interval '1 day'", days)


def prune() -> None:
    while QueuePruner("default").step():
        pass
    database.run("default", *QueueProjection().prune())


def events() -> int:
    return Event.objects.filter(object="queue").count()


def test_old_history_is_pruned_and_recent_history_kept(any_store: str) -> None:
    q = queue("a")
    q.publish_many(range(3))
    drained(q)
    observe_and_audit()
    grow_old()
    young = q.publish("young")
    taken = one(q)
    observe()
    prune()

    assert [row.message for row in MessageRecord.objects.all()] == [young]
    assert events() == 2
    taken.ack()
    verdict = observe_and_audit()
    assert (verdict.state, verdict.checked) == ("HOLDS", 4)

    rebuild(EventLog("default"), [QueueProjection()])
    assert MessageRecord.objects.get().state == "acked"


def test_unaudited_events_are_not_pruned(any_store: str) -> None:
    queue("a").publish("x")
    observe()
    grow_old()
    prune()
    assert events() == 3
    audit()
    prune()
    assert events() == 0


def test_events_of_other_primitives_are_kept(database_only: str) -> None:
    run_sql(
        "INSERT INTO concord_event (kind, object, name, version, at, node, actor, data)"
        " VALUES ('transaction.begun', 'transaction', 'g', 1, now(), '', '', '{}')"
    )
    queue("a").publish("x")
    observe_and_audit()
    grow_old()
    queue("b").publish("x")
    observe_and_audit()

    prune()
    assert Event.objects.filter(object="transaction").count() == 1
    assert events() == 3


def test_excess_message_records_are_pruned_oldest_first(
    database_only: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coordination.queues.observe.writer.MESSAGE_RECORDS_MAX", 2)
    monkeypatch.setattr("coordination.queues.observe.pruner.MESSAGE_STATES_MAX", 1)
    q = queue("a")
    ids = []
    for number in range(5):
        ids.append(q.publish(number))
        observe()
    drained(q)
    observe_and_audit()
    prune()

    assert set(MessageRecord.objects.values_list("message", flat=True)) == set(ids[-2:])
    assert WatchedMessage.objects.count() == 1


def test_message_audit_state_is_pruned_after_a_day(database_only: str) -> None:
    q = queue("a")
    q.publish_many(range(3))
    drained(q)
    observe_and_audit()
    prune()
    assert WatchedMessage.objects.count() == 3
    run_sql("UPDATE concord_queue_watched SET at_us = at_us - 25 * 3600 * 1000000::bigint")
    prune()
    assert WatchedMessage.objects.count() == 0


def test_retention_follows_the_history_setting(database_only: str, settings: Settings) -> None:
    settings.COORDINATION = {**settings.COORDINATION, "HISTORY": 86_400}
    q = queue("a")
    q.publish("x")
    drained(q)
    observe_and_audit()
    grow_old(days=2)
    prune()

    assert (events(), MessageRecord.objects.count()) == (0, 0)
