"""The sampler records each queue's depth, age, totals and rates."""

from __future__ import annotations

import pytest
from pytest_django import Settings

from coordination import Message, queue
from coordination.queues.observe.records import QueueBucket, QueueRecord
from coordination.queues.observe.sampler import QueueSampler
from tests.support.connections.own_redis import OwnRedis
from tests.support.databases import ALIASES
from tests.support.observing.observer_steps import run_sql, stepping
from tests.support.queues.consumption import drained, one
from tests.support.queues.observation import (
    _django_db_helper,
    a_sampler,
    observe,
    only,
    record,
)

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def buckets(key: str) -> dict[str, int | None]:
    """Return a queue's counters, summed over its `QueueBucket` rows."""
    rows = QueueBucket.objects.filter(key=key)
    words = ("published", "delivered", "acked", "died", "expired", "lapsed")
    return {word: sum(getattr(row, word) or 0 for row in rows) for word in words}


def test_sample_records_queue_statistics(any_store: str) -> None:
    q = queue("a", max_attempts=3, max_length=100)
    q.publish_many([Message(number, group="g") for number in range(3)])
    q.publish_many(["x", Message("later", delay=60)])
    one(q).reject(error="bad")
    one(q).ack()
    q.reserve(batch=1)
    q.pause(consuming=False)
    a_sampler().step()

    row = record("a")
    stats = q.stats()
    assert (row.key, row.store, row.ready, row.delayed) == (f"{any_store} a", any_store, 1, 1)
    assert (row.in_flight, row.dead, row.grouped) == (1, 1, stats.grouped)
    assert (row.published, row.acked, row.died, row.delivered) == (5, 1, 1, 3)
    assert (row.max_length, row.dead_letter) == (100, "a.dlq")
    assert row.options["max_attempts"] == 3
    assert (row.publishing_paused, row.consuming_paused) == (True, False)
    assert row.oldest_at is not None
    assert row.sampled_at is not None
    assert row.seen_at is not None
    letters = record("a.dlq")
    assert (letters.ready, letters.moved_in, letters.dead_letter) == (1, 1, "")


def test_samples_and_events_update_the_same_record(any_store: str) -> None:
    queue("a").publish("x")
    a_sampler().step()
    observe()
    a_sampler().step()

    row = record("a")
    assert (row.ready, row.events) == (1, 2)
    assert row.event_at is not None


def test_rates_are_the_increase_of_totals(any_store: str) -> None:
    q = queue("a")
    q.publish_many(range(5))
    a_sampler().step()
    assert buckets(f"{any_store} a")["published"] == 0  # The first sample has no baseline.

    q.publish_many(range(7))
    drained(q)
    a_sampler().step()
    q.publish_many(range(2))
    a_sampler().step()

    found = buckets(f"{any_store} a")
    assert (found["published"], found["delivered"], found["acked"]) == (9, 12, 12)
    assert QueueBucket.objects.filter(key=f"{any_store} a").latest("start").ready == 2


def test_messages_published_during_a_sampling_gap_do_not_inflate_the_rate(
    database_only: str,
) -> None:
    q = queue("a")
    q.stats()
    a_sampler().step()
    q.publish_many(range(50))
    run_sql("UPDATE concord_queue_record SET seen_at = seen_at - interval '5 min'")
    a_sampler().step()

    assert (buckets("database a")["published"], record("a").published) == (0, 50)


def test_rates_are_exact_when_events_are_lost(own: OwnRedis) -> None:
    q = queue("a")
    q.stats()
    a_sampler().step()
    q.publish_many(range(30))
    drained(q)
    for key in own.client().keys("*:events"):
        own.client().delete(key)
    a_sampler().step()

    found = buckets("redis a")
    assert (found["published"], found["acked"]) == (30, 30)


def test_concurrent_samplers_count_nothing_twice(any_store: str) -> None:
    q = queue("a")
    q.stats()
    a_sampler().step()
    with stepping(a_sampler, threads=2):
        for number in range(40):
            q.publish(number)
    a_sampler().step()

    assert buckets(f"{any_store} a")["published"] == 40


def test_unreachable_store_does_not_block_sampling_others(
    own: OwnRedis, settings: Settings
) -> None:
    nowhere = {
        "BACKEND": "redis",
        "LOCATION": "redis://127.0.0.1:1/0",
        "OPTIONS": {"DEADLINE": 0.2},
    }
    only(settings, {**settings.COORDINATION["STORES"], "nowhere": nowhere})
    queue("a").publish("x")
    sampler = QueueSampler("default", ["nowhere", "redis"])

    assert sampler.step() == 2
    assert set(QueueRecord.objects.values_list("store", flat=True)) == {"redis"}


def test_idle_queue_is_sampled_rarely(own: OwnRedis) -> None:
    queue("a").publish("x")
    sampler = a_sampler()

    assert sampler.step() == 2
    assert sampler.step() == 0


def test_rabbitmq_sample_has_no_totals(rabbitmq_queues: str) -> None:
    q = queue("seen by sampler [1]?", using="rabbitmq", max_attempts=2)
    q.publish_many(range(3))
    one(q).reject(error="bad")
    QueueSampler("default", ["rabbitmq"]).step()

    row = QueueRecord.objects.get(key="rabbitmq seen by sampler [1]?")
    assert (row.dead, row.published) == (1, None)
    assert row.options["max_attempts"] == 2
    assert buckets(row.key)["died"] == 1


def test_dead_letters_count_without_a_recent_sample(any_store: str) -> None:
    q = queue("a")
    for total in (6, 12):
        q.publish_many(range(6))
        q.reject(q.reserve(batch=6), error="bad")
        run_sql("UPDATE concord_queue_record SET seen_at = seen_at - interval '5 min'")
        a_sampler().step()
        a_sampler().step()

        assert buckets(f"{any_store} a")["died"] == total


def test_redriven_message_is_not_old(database_only: str) -> None:
    q = queue("a")
    q.publish("x")
    one(q).reject(error="bad")
    a_sampler().step()
    empty_at = record("a").sampled_at
    q.redrive()
    a_sampler().step()

    assert record("a").oldest_at >= empty_at
