"""Every acknowledged write-back change is accounted for, or the verdict is violated."""

from collections.abc import Callable

import pytest
from django.core.cache import caches
from pytest_django import Settings

from coordination.base.observer.losses.tables import LossReport
from coordination.base.observer.records import Violation
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.balance import balance
from coordination.caches.stores.tables import CacheWatermark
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


def write(cache: WriteBackCache, count: int, *, flush: bool = False) -> None:
    cache.set_many({f"key:{number}": number for number in range(count)})
    assert not flush or cache.flush(wait=30)


def back_up(cache: WriteBackCache) -> Callable[[], None]:
    """Copy the cache's keys in Redis, and return a function that puts the copy back."""
    call, pattern = cache.tiers.values.store.call, f"{cache.tiers.values.prefix}*"
    dumps = {key: call("DUMP", key) for key in call("KEYS", pattern)}

    def restore() -> None:
        call("DEL", *call("KEYS", pattern))
        for key in filter(dumps.get, dumps):
            call("RESTORE", key, 0, dumps[key])

    return restore


def losses() -> list[tuple[str, int]]:
    audit()
    return [(each.kind, each.lost.get("changes", 0)) for each in LossReport.objects.all()]


@pytest.mark.parametrize(("later", "flush"), [(0, False), (80, False), (80, True)])
def test_emptied_redis_is_a_loss_of_the_unflushed_changes(stock, later, flush) -> None:
    empty = back_up(stock)
    write(stock, 50)
    audit()
    empty()
    write(stock, later, flush=flush)

    assert losses() == losses() == [("emptied", 50)]
    assert (balance(stock).missing, balance(stock).acknowledged) == (50, 50 + later)


@pytest.mark.parametrize(("later", "flush"), [(0, False), (80, False), (80, True)])
def test_redis_that_forgets_flushed_changes_causes_no_violation(stock, later, flush) -> None:
    write(stock, 50, flush=True)
    restore = back_up(stock)
    write(stock, 26)
    audit()
    assert stock.flush(wait=30)
    restore()
    write(stock, later, flush=flush)

    assert losses() == [("went_back", 0)]
    write(stock, 80, flush=True)
    assert losses() == [("went_back", 0)]
    assert (balance(stock).missing, Violation.objects.count()) == (0, 0)


def test_deleted_watermarks_are_a_loss_in_the_database(stock: WriteBackCache) -> None:
    write(stock, 5, flush=True)
    audit()
    CacheWatermark.objects.all().delete()

    assert losses() == [("went_back", 5)]
    assert LossReport.objects.get().store.startswith("database")


def test_journal_is_counted_although_flushes_never_pause(stock, monkeypatch) -> None:
    write(stock, 5, flush=True)
    audit()
    stock.clear()
    count_entries = stock.tiers.journal.count_entries

    def count_between_flushes(watermarks):
        write(stock, 5, flush=True)
        write(stock, 5)
        counts = count_entries(watermarks)
        write(stock, 5, flush=True)
        return counts

    monkeypatch.setattr(stock.tiers.journal, "count_entries", count_between_flushes)

    assert (balance(stock).missing, losses()) == (0, [])


def test_operator_flushes_from_the_dashboard(stock: WriteBackCache) -> None:
    stock.set("a", 1)
    audit()
    client = signed_in(cache_operator())
    page = client.get("/caches/stock/").content.decode()
    assert "write-back" in page
    assert 'id="flush-submit"' in page
    form = {"reason": "before the database moves, OPS-4410"}
    text = client.post("/cache-flushed/stock", form, follow=True).content.decode()
    assert "All earlier writes are in the database" in text
    assert also() == "1 acknowledged: 1 in the database, 0 in the journal"


def test_invalidation_is_rejected_for_a_source_without_load(stock: WriteBackCache) -> None:
    stock.set("a", 1)
    audit()
    client = signed_in(cache_operator())
    form = {"key": "a", "reason": "the feed sent wrong values, OPS-4410"}
    text = client.post("/cache-invalidated/stock", form, follow=True).content.decode()
    assert "has no load() method" in text
    assert stock.get("a") == 1
