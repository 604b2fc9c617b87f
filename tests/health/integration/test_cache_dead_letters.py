"""Health reports the acknowledged writes that a write-back cache's source rejects."""

from datetime import timedelta

import pytest
from django.core.cache import caches
from django.db.models.functions import Now

from coordination.caches import dead_letters
from coordination.caches.observe.records import CacheRecord
from coordination.health.api import read_health, reset_health
from tests.support.caches.audit import audit, entry
from tests.support.databases import WITH_LEDGERS
from tests.support.deadlines import GENEROUS_S
from tests.support.health import all_processes_running

pytestmark = WITH_LEDGERS
LONG_AGO = Now() - timedelta(minutes=6)


class Prices:
    def store(self, batch):
        if min(batch.values()) < 0:
            raise ValueError("negative price")

    def delete(self, batch):
        pass


@pytest.fixture
def prices(settings):
    backend = "coordination.caches.WriteBackCache"
    settings.CACHES = {"prices": entry(BACKEND=backend, OPTIONS={"SOURCE": Prices})}
    with all_processes_running():
        yield caches["prices"]
    caches["prices"].tiers.close()


def write(cache, keys, price):
    cache.set_many(dict.fromkeys(keys, price))
    cache.flush(wait=GENEROUS_S)
    audit()


def reported():
    reset_health()
    health = read_health(fresh=True)
    return [
        (each.status, each.params["count"])
        for each in (*health.problems, *health.notices)
        if each.key == ("cache_dead_letters", "prices")
    ]


def test_rejected_writes_are_reported_until_their_keys_are_written_again(prices):
    write(prices, "a", -1)
    assert reported() == [("ok", 1)]

    write(prices, "bcde", -1)
    assert reported() == [("degraded", 5)]

    write(prices, "abcde", 1)
    assert reported() == []


def test_old_dead_letters_are_a_notice(prices):
    write(prices, "abcde", -1)
    dead_letters(prices).update(refused_at=LONG_AGO)
    audit()

    assert reported() == [("ok", 5)]


def test_cache_that_is_no_longer_audited_is_not_reported(prices):
    write(prices, "abcde", -1)
    CacheRecord.objects.update(seen_at=LONG_AGO)

    assert reported() == []
