"""A write-back change of an existing value never creates a row, and survives evictions."""

import pytest
from django.db import OperationalError, connections

from coordination.caches.balance import balance, dead_letters
from coordination.caches.client.write_back.flusher import Flusher
from tests.support.shop.fixtures import row
from tests.support.shop.models import Maker, Product
from tests.support.shop.sources import Stocks

KEY = "stock:1"


@pytest.fixture
def cache(open_cache):
    """A cache that has loaded an existing row."""
    Product.objects.create(id=1, stock=3)
    cache = open_cache(Stocks, MAX_STALENESS=0)
    assert cache.get(KEY) == 3
    return cache


def run(cache, steps):
    actions = {
        "incr": lambda: cache.incr(KEY),
        "touch": lambda: cache.touch(KEY),
        "set": lambda: cache.set(KEY, 7),
        "add": lambda: cache.add(KEY, 7),
        "get": lambda: cache.get(KEY),
        "delete": lambda: cache.delete_row(KEY),
        "forget": lambda: cache.forget(KEY),
        "clear": cache.clear,
        "flush": cache.flush,
        "outside_delete": Product.objects.all().delete,
    }
    for step in steps.split():
        actions[step]()
    assert cache.flush()


@pytest.mark.parametrize(
    "steps",
    [
        "incr outside_delete forget",
        "touch outside_delete forget",
        "set clear set outside_delete",
        "outside_delete incr",
        "outside_delete forget set",
        "incr outside_delete forget incr",
        "delete set flush incr outside_delete forget",
    ],
)
def test_deleted_row_stays_deleted(cache, steps):
    run(cache, steps)

    assert not Product.objects.exists()
    assert cache.get(KEY) is None
    found = balance(cache)
    assert (found.dead, found.journal, found.missing) == (0, 0, 0)


@pytest.mark.parametrize(
    "steps",
    [
        "incr delete set",
        "forget delete flush set forget",
        "outside_delete forget get set",
        "outside_delete forget add",
        "outside_delete forget clear set",
    ],
)
def test_key_without_a_value_creates_its_row(cache, steps):
    run(cache, f"{steps} incr")

    assert Product.objects.get().stock == 8


def test_retry_of_a_rejected_change_creates_only_new_rows(open_cache):
    Product.objects.create(id=1)
    cache = open_cache()
    cache.get("product:1")
    for name in ("first", "second"):
        cache.set_many(dict.fromkeys(["product:1", "product:2"], row(name=name, maker_id=7)))
        assert cache.flush()
    Product.objects.all().delete()
    Maker.objects.create(id=7)

    flusher = Flusher(cache.tiers.journal, cache.tiers.source_adapter)
    flusher.step()
    flusher.retry()

    assert list(Product.objects.values_list("id", "name")) == [(2, "second")]
    assert not dead_letters(cache).exists()


def test_row_cannot_be_deleted_between_the_check_and_the_write(open_cache):
    class Deleting(Stocks):
        def store(self, batch):
            other = connections.create_connection("default")
            with other.temporary_connection() as cursor, pytest.raises(OperationalError):
                cursor.execute("SET lock_timeout = 1; DELETE FROM shop_product")
            super().store(batch)

    Product.objects.create(id=1)

    run(open_cache(Deleting), "incr")

    assert Product.objects.get().stock == 1


def test_default_from_an_overridden_load_creates_its_row(open_cache):
    class FromZero(Stocks):
        def load(self, keys):
            return dict.fromkeys(keys, 0) | super().load(keys)

    run(open_cache(FromZero), "incr")

    assert Product.objects.get().stock == 1


@pytest.mark.parametrize(("third_load", "total"), [("forget", 4), ("set flush forget", 8)])
def test_incr_succeeds_although_every_load_is_evicted(open_cache, third_load, total):
    interference = iter(["forget", "clear forget", third_load])

    class Evicted(Stocks):
        def load(self, keys):
            values = super().load(keys)
            run(cache, next(interference, "forget"))
            return values

    Product.objects.create(id=1, stock=3)
    cache = open_cache(Evicted)

    assert cache.incr(KEY) == total
