"""Objects about which health reports a problem, although their own state looks fine."""

import re

import pytest
from django.core.cache import caches

from coordination.connections.django_db import database
from coordination.locks.observe.writer import LockBatch
from coordination.runtime import clock
from tests.support.caches.audit import audit, entry
from tests.support.deadlines import GENEROUS_S
from tests.support.locks import lock_histories


class PositivePrices:
    def store(self, batch):
        if min(batch.values()) < 0:
            raise ValueError("negative price, password=hunter2")

    def delete(self, batch):
        pass


@pytest.fixture
def prices(settings):
    backend = "coordination.caches.WriteBackCache"
    settings.CACHES = {"prices": entry(BACKEND=backend, OPTIONS={"SOURCE": PositivePrices})}
    yield caches["prices"]
    caches["prices"].tiers.close()


def reject(cache, *keys):
    """Write values that the source rejects."""
    cache.set_many(dict.fromkeys(keys, -4711))
    cache.flush(wait=GENEROUS_S)
    audit()


def stuck_lock(name):
    """Record a lock that has been held for hours, while a caller waits."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lock_histories, "BEGIN_US", clock.time_ms() * 1000)
        history = lock_histories.History(f"redis lock {name}")
        history.granted(-9_000, "hung", 1, ttl=20_000).waiting(-5, "patient")
    batch = LockBatch({})
    batch.apply(history.events)
    database.run("default", *batch.statements())


def badges(html):
    """Return the label of each finding's badge."""
    return re.findall(r'<span class="finding".*?</svg>(.*?)</span>', html)


def notes(html):
    """Return the title of each finding's note."""
    element = re.search(r'<object-health class="notes".*?</object-health>', html, re.DOTALL)
    return re.findall(r'<p class="lead">(.*?)</p>', element[0]) if element else []
