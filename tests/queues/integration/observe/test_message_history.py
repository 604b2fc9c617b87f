"""The recorded history of queues and messages is the same on every store."""

from __future__ import annotations

from typing import Any

import pytest

from coordination import Message, queue
from coordination.base.observer import observer
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.tables import Event
from coordination.exceptions import StaleReceipt
from coordination.queues.observe.records import MessageRecord, QueueRecord
from coordination.queues.observe.writer import QueueProjection
from coordination.queues.stores.message_encryption import readable_error
from tests.support.databases import ALIASES
from tests.support.queues.consumption import drained, one
from tests.support.queues.encryption import MARKER, use_keys
from tests.support.queues.observation import (
    _django_db_helper,
    history_of,
    message,
    observe,
    record,
)
from tests.support.waiting import until

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def lives() -> list[dict[str, Any]]:
    rows = MessageRecord.objects.order_by("key", "message").values()
    return [{name: value for name, value in row.items() if name != "id"} for row in rows]


def queues() -> list[dict[str, Any]]:
    return list(QueueRecord.objects.order_by("key").values())


def test_history_records_every_step_of_a_message(any_store: str) -> None:
    q = queue("a", max_attempts=2)
    first, second = q.publish_many(["x", "y"])
    taken = one(q)
    taken.extend(60)
    taken.nack(delay=0, error="boom")
    observe()

    known = message(first, queue="a")
    assert (known.state, known.attempts, known.until) == ("waiting", 1, None)
    assert (known.key, known.node) == (f"{any_store} a", "test")
    assert known.taker == taken.receipt.split(".")[1]
    assert message(second, queue="a").state == "waiting"

    again, other = q.reserve(batch=2)
    other.ack()
    observe()
    assert (again.id, other.id) == (first, second)
    assert (message(again.id, queue="a").state, again.attempts) == ("in_flight", 2)
    assert message(again.id, queue="a").until is not None

    again.nack(error="again")
    observe()
    assert (message(first, queue="a").state, message(second, queue="a").state) == ("dead", "acked")
    assert history_of(first, queue="a") == [
        "published",
        "taken",
        "extended",
        "retried",
        "taken",
        "died",
    ]
    assert history_of(second, queue="a") == ["published", "taken", "acked"]
    assert (message(first, queue="a").error, message(first, queue="a").went_to) == (
        "again",
        "a.dlq",
    )
    errors = [each["error"] for each in message(first, queue="a").life if "error" in each]
    assert errors == ["boom", "again"]
    letter = message(first, queue="a.dlq")
    assert (letter.state, letter.source, letter.attempts) == ("waiting", "a", 0)
    assert history_of(first, queue="a.dlq") == ["buried"]
    assert (record("a").retried, record("a").refused) == (1, 0)


def test_publish_options_are_recorded(any_store: str) -> None:
    q = queue("a")
    plain, urgent, later, first = q.publish_many(
        [Message("p"), Message("u", priority=7), Message("d", delay=60), Message("g", group="gr")]
    )
    q.publish("again", dedup_id="d1")
    q.publish_many([Message("twin", dedup_id="d1"), Message("n", priority=3, dedup_id="d2")])
    observe()

    assert message(plain, queue="a").due_at is None
    assert (message(urgent, queue="a").priority, message(first, queue="a").group) == (7, "gr")
    due_at = message(later, queue="a").due_at
    assert due_at is not None
    assert 50 < (due_at - message(later, queue="a").changed_at).total_seconds() < 70
    assert MessageRecord.objects.filter(priority=3).count() == 1


def test_unstorable_error_text_does_not_stop_the_observer(any_store: str) -> None:
    q = queue("a", max_attempts=2)
    id_ = q.publish("x")
    for _ in range(2):
        one(q).nack(delay=0, error="nul \x00, half \ud800, 😀 and \n")
    observe()

    assert message(id_, queue="a").state == "dead"
    assert "😀" in message(id_, queue="a").error


def test_encrypted_error_stays_encrypted_in_its_record(any_store: str, settings: Any) -> None:
    use_keys(settings, "a")
    id_ = queue("a").publish(MARKER)
    one(queue("a")).nack(error=ValueError(MARKER))
    observe()

    stored = message(id_, queue="a").error
    assert (readable_error(stored), MARKER in stored) == (f"ValueError: {MARKER}", False)
    assert MARKER not in str(list(Event.objects.values()))


def test_delayed_retry_records_its_due_time(any_store: str) -> None:
    q = queue("a")
    id_ = q.publish("x")
    one(q).nack(delay=60, error="later")
    observe()

    due_at = message(id_, queue="a").due_at
    assert due_at is not None
    assert 50 < (due_at - message(id_, queue="a").changed_at).total_seconds() < 70


def test_operator_actions_are_recorded_with_actor_and_reason(any_store: str) -> None:
    q = queue("a")
    ids = q.publish_many(range(450))
    q.pause(actor="m.keller", reason="deploy")
    q.resume(actor="m.keller", reason="done")
    q.move("b", actor="m.keller", reason="other team")
    queue("b").purge(actor="m.keller", reason="not needed")
    observe()

    moved = message(ids[0], queue="a")
    assert (moved.state, moved.went_to) == ("moved", "b")
    assert (moved.life[-1]["actor"], moved.life[-1]["reason"]) == ("m.keller", "other team")
    assert (message(ids[0], queue="b").state, message(ids[0], queue="b").source) == ("purged", "a")


def test_expired_lease_expired_message_and_stale_ack_are_recorded(any_store: str) -> None:
    q = queue("a", visibility=0.05)
    late = q.publish("late")
    taken = one(q)
    again = one(q)
    again.extend(60)
    with pytest.raises(StaleReceipt):
        taken.ack()
    again.ack()
    gone = q.publish("gone", expires=0.001)

    def expired() -> bool:
        q.reserve()
        return q.stats().held == 0

    until(expired)
    observe()

    assert history_of(late, queue="a")[:4] == ["published", "taken", "lapsed", "taken"]
    assert history_of(late, queue="a")[-2:] == ["refused", "acked"]
    assert message(late, queue="a").state == "acked"
    assert (message(gone, queue="a").state, record("a").refused) == ("expired", 1)


def test_rebuild_produces_the_same_records(any_store: str) -> None:
    q = queue("a", max_attempts=2)
    q.publish_many([Message(number, priority=number % 3) for number in range(30)])
    for number in range(20):
        taken = one(q)
        if number % 3:
            taken.ack()
        else:
            taken.nack(delay=0, error="boom")
        observe()
    before = lives(), queues()
    rebuild(EventLog("default"), [QueueProjection()])

    assert (lives(), queues()) == before


def test_only_first_messages_of_a_large_batch_get_a_history(any_store: str) -> None:
    q = queue("a")
    ids = q.publish_many(range(120))
    drained(q)
    observe()

    assert MessageRecord.objects.filter(state="acked").count() >= 20
    assert history_of(ids[0], queue="a") == ["published", "taken", "acked"]
    assert record("a").events >= 3


def test_large_publications_are_observed_in_steps(
    database_only: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(observer, "LIST_ITEMS_MAX", 5)
    q = queue("a")
    for _ in range(4):
        q.publish_many(range(4))
    observe()

    assert MessageRecord.objects.count() == 16
