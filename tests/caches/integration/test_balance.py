"""Every acknowledged write-back change is accounted for, or the verdict is violated."""

import pytest
from django.core.cache import caches
from pytest_django import Settings

from coordination.caches.backends.write_back import WriteBackCache
from coordination.observing.records import Violation
from tests.support.caches.audit import audit, entry
from tests.support.dashboard.caches import cache_operator
from tests.support.dashboard.users import signed_in

pytestmark = pytest.mark.django_db(transaction=True)

SOURCE = {"SOURCE": "tests.support.shop.sources.Sink", "MAX_STALENESS": 5}


@pytest.fixture
def stock(settings: Settings) -> WriteBackCache:
    backend = "coordination.caches.WriteBackCache"
    settings.CACHES = {"stock": entry(BACKEND=backend, OPTIONS=SOURCE)}
    cache = caches["stock"]
    assert isinstance(cache, WriteBackCache)
    return cache


def also() -> str:
    said: str = audit().evidence["also"]
    return said


def test_verdict_shows_the_balance(stock: WriteBackCache) -> None:
    stock.set_many({"a": 1, "b": 2, "c": 3})
    assert also() == "3 acknowledged: 0 in the database, 3 in the journal"
    assert stock.flush(wait=30)
    stock.set("a", 4)
    assert also() == "4 acknowledged: 3 in the database, 1 in the journal"


def test_missing_changes_violate_the_verdict(stock: WriteBackCache) -> None:
    stock.set_many({"a": 1, "b": 2})
    assert audit().state == "UNPROVEN"
    values = stock.tiers.journal_values
    values.store.call("DEL", *values.journals)
    assert audit().state == "VIOLATED"
    assert audit().state == "VIOLATED"
    violation = Violation.objects.get()
    assert violation.kind == "missing"
    assert violation.sentence.startswith("2 acknowledged changes are missing: 2 acknowledged: 0")


def test_operator_flushes_from_the_dashboard(stock: WriteBackCache) -> None:
    stock.set("a", 1)
    audit()
    client = signed_in(cache_operator())
    page = client.get("/caches/stock/").content.decode()
    assert "write-back" in page
    assert 'id="flush-submit"' in page
    form = {"reason": "before the database moves, OPS-4410"}
    text = client.post("/cache-flushed/stock", form, follow=True).content.decode()
    assert "All pending writes were flushed" in text
    assert also() == "1 acknowledged: 1 in the database, 0 in the journal"


def test_invalidation_is_rejected_for_a_source_without_load(stock: WriteBackCache) -> None:
    stock.set("a", 1)
    audit()
    client = signed_in(cache_operator())
    form = {"key": "a", "reason": "the feed sent wrong values, OPS-4410"}
    text = client.post("/cache-invalidated/stock", form, follow=True).content.decode()
    assert "has no load() method" in text
    assert stock.get("a") == 1
