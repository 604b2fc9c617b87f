"""Empty queues and large backlogs are read rarely, yet changes and damage to them still show."""

import math

import pytest
from django.db import transaction

from coordination import queue, registry
from coordination.base.observer.guarantee_checks.comparisons import TimeBudget
from coordination.queues.observe import backlogs, poll_schedule
from coordination.queues.observe.records import QueueBucket, QueueRecord, QueueWatch
from coordination.queues.stores.redis.keys import keys_of
from coordination.runtime import clock
from dashboard.queues.list_queries import get_row
from dashboard.queues.rows import QueueState
from tests.support.databases import ALIASES
from tests.support.observing.observer_steps import run_sql
from tests.support.queues.consumption import one
from tests.support.queues.observation import (
    _django_db_helper,
    a_sampler,
    an_auditor,
    audit,
    delete_row,
    observe,
    record,
)

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _one_short_turn_for_each_step(monkeypatch):
    monkeypatch.setattr(poll_schedule, "EARLY", 0)
    monkeypatch.setattr(poll_schedule, "TIME_SHARE_MAX", math.inf)
    monkeypatch.setattr(poll_schedule, "LATEST_PER_TURN", 1)
    monkeypatch.setattr(poll_schedule, "OTHERS_PER_TURN", 1)
    monkeypatch.setattr(backlogs, "LARGE_MESSAGES", 100)
    monkeypatch.setattr(backlogs, "CHANGED_PAUSE_S", 600)
    monkeypatch.setattr("coordination.queues.observe.auditor.IDS_MAX", 0)  # report without naming
    monkeypatch.setattr(TimeBudget, "allows", lambda *_: True)


def use_six_queues():
    """Leave three empty queues, each with a dead-letter queue."""
    for name in "abc":
        queue(name).publish("x")
        one(queue(name)).ack()
    observe()


def counted_by(auditor):
    times = QueueWatch.objects.values_list("key", "state__totals__counted_us")
    before = set(times.all())
    auditor.step()
    return {key.split()[1] for key, _ in set(times.all()) - before}


def test_empty_queues_are_counted_in_turns_and_after_an_event(any_store):
    use_six_queues()
    auditor = an_auditor()
    verdict = audit(auditor)
    assert (verdict.state, verdict.evidence["slow_passes"][0]["names"]) == ("HOLDS", 6)

    turns = [counted_by(auditor) for _ in range(5)]
    assert {len(turn) for turn in turns} == {2}
    assert len(set().union(*turns)) == 6
    use_six_queues()
    assert counted_by(auditor) >= set("abc")


def test_restarted_auditor_begins_with_the_oldest_counts(database_only, monkeypatch):
    use_six_queues()
    audit()
    monkeypatch.setattr("coordination.queues.observe.auditor.QUEUES_MAX", 2)

    assert len({name for _ in range(3) for name in counted_by(an_auditor())}) == 6


def shown_state(key):
    return get_row(key).state_at(clock.time_ns() // 10**6)


def test_dormant_queues_stay_current_and_wake_with_exact_rates(any_store):
    use_six_queues()
    sampler = a_sampler()
    assert [sampler.step() for _ in range(4)][2:] == [2, 2]
    keys = QueueRecord.objects.values_list("key", flat=True)
    run_sql("UPDATE concord_queue_record SET seen_at = seen_at - interval '5 min'")
    assert set(map(shown_state, keys)) == {QueueState.UNKNOWN}
    sampler.step()
    assert QueueState.UNKNOWN not in map(shown_state, keys)

    for name in "abc":
        queue(name).publish_many(range(5))
    observe()
    sampler.step()

    assert [record(name).ready for name in "abc"] == [5, 5, 5]
    assert sum(bucket.published or 0 for bucket in QueueBucket.objects.all()) == 15


def auditor_of_backlog():
    queue("a").publish_many(range(150))
    observe()
    auditor = an_auditor()
    assert "a" in counted_by(auditor)
    assert "a" not in counted_by(auditor)
    assert audit(auditor).state == "HOLDS"
    return auditor


def test_deletion_from_a_large_backlog_brings_its_count_forward(any_store):
    first = queue("a").publish("x")
    auditor = auditor_of_backlog()
    if any_store == "redis":
        registry.redis_store("redis").call("LPOP", keys_of("a")[-3])
    else:
        delete_row(any_store, first)

    assert audit(auditor).state == "VIOLATED"


@pytest.mark.parametrize(("condition", "pause_s"), [("true", 600), ("body = '7'", 0)])
def test_deletion_without_triggers_shows(database_only, monkeypatch, condition, pause_s):
    auditor = auditor_of_backlog()
    with transaction.atomic():
        run_sql("ALTER TABLE concord_queue_message DISABLE TRIGGER USER")
        run_sql(f"DELETE FROM concord_queue_message WHERE {condition}")
        run_sql("ALTER TABLE concord_queue_message ENABLE TRIGGER USER")
    monkeypatch.setattr(backlogs, "CHANGED_PAUSE_S", pause_s)

    assert audit(auditor).state == "VIOLATED"
