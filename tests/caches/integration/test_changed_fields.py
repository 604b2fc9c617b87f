"""A write-back cache deletes a row only on request, and writes only the fields that it changed."""

import asyncio
import random
from contextvars import Context

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core.signals import request_finished, request_started

from coordination import NotSupportedByStore
from coordination.caches.balance import dead_letters
from coordination.caches.client.write_back.flusher import Flusher
from coordination.caches.stores.database.bulk_upsert import BulkUpsert
from tests.support.shop.fixtures import row
from tests.support.shop.models import Maker, Product
from tests.support.shop.sources import DeletingSink, Products, Sink, Stocks

KEY = "product:1"


@pytest.fixture
def cache(open_cache):
    Product.objects.create(id=1, name="a", price=1)
    return open_cache()


def elsewhere(call, *args):
    """Call as another request would, without this test's reads."""
    return Context().run(call, *args)


def change(cache, **changes):
    cache.set(KEY, cache.get(KEY) | changes)


def rename():
    Product.objects.update(name="outside")


def flushed(cache):
    """Flush, and return the row's name and price, which the cache must have too."""
    assert cache.flush()
    stored = Product.objects.values(*Products.fields).get(id=1)
    assert elsewhere(cache.get, KEY) == stored
    return stored["name"], stored["price"]


def retry(cache):
    flusher = Flusher(cache.tiers.journal, cache.tiers.source_adapter)
    flusher.step()
    flusher.retry()
    flusher.leave()


@pytest.mark.parametrize("source", [Products, DeletingSink])
def test_calls_that_could_mean_the_row_are_rejected(cache, open_cache, source):
    cache = open_cache(source)
    cache.set(KEY, row())

    for name in ("delete", "delete_many", "incr_version", "decr_version"):
        argument = [KEY] if name == "delete_many" else KEY
        for call in (getattr(cache, name), async_to_sync(getattr(cache, f"a{name}"))):
            with pytest.raises(NotSupportedByStore, match=r"forget\(\).*delete_rows?\(\)"):
                call(argument)
    with pytest.raises(NotSupportedByStore, match="forget"):
        cache.delete_on_commit(KEY)

    assert cache.get(KEY) == row()
    assert flushed(cache) == ("a", 1)


@pytest.mark.parametrize("can_load", [False, True])
def test_removing_a_value_deletes_no_row_and_loses_no_write(open_cache, can_load):
    rows = {}

    class Source:
        load = can_load and staticmethod(lambda keys: {k: rows[k] for k in keys if k in rows})
        store = staticmethod(rows.update)

        def delete(self, batch):
            pytest.fail(f"{batch} were deleted")

    cache = open_cache(Source)
    cache.set_many(dict.fromkeys("abcde", 1))
    cache.set("a", 1, timeout=0)
    cache.set_many({"b": 1}, timeout=-1)
    cache.touch("c", 0)
    cache.forget("d")
    assert len(cache.get_many("abcde")) == (5 if can_load else 1)
    cache.clear()

    assert cache.flush()
    assert rows == dict.fromkeys("abcde", 1)


def test_rows_are_deleted_on_request(cache, open_cache):
    Product.objects.bulk_create(Product(id=pk) for pk in range(2, 6))
    cache.get(KEY)

    assert cache.delete_row(KEY)
    assert not async_to_sync(cache.adelete_row)("product:2")
    async_to_sync(cache.adelete_rows)(["product:3", "product:4"])

    assert cache.get(KEY) is None
    assert cache.flush()
    assert Product.objects.get().id == 5
    with pytest.raises(NotSupportedByStore, match="no delete"):
        open_cache(Sink).delete_row(KEY)


@pytest.mark.parametrize(
    "between",
    ["rename", "rename forget", "rename clear", "rename forget load", "rename forget has_key",
     "rename forget request", "other rename forget", "rename forget other flush"],
)  # fmt: skip
def test_set_keeps_a_change_that_was_saved_after_its_read(cache, between):
    def request():
        request_started.send(None)
        cache.get(KEY)
        request_finished.send(None)

    steps = {
        "rename": rename,
        "forget": lambda: cache.forget(KEY),
        "clear": cache.clear,
        "flush": cache.flush,
        "load": lambda: elsewhere(cache.get, KEY),
        "has_key": lambda: cache.has_key(KEY),
        "other": lambda: elsewhere(lambda: change(cache, stock=5)),
        "request": request,
    }
    product = cache.get(KEY)
    for step in between.split():
        steps[step]()

    cache.set(KEY, {**product, "price": 2})

    assert flushed(cache) == ("outside", 2)


def test_each_async_task_has_its_own_read(cache):
    async def scenario():
        await cache.aget(KEY)
        product = await cache.aget(KEY)  # from the local copy
        await sync_to_async(rename)()
        await cache.aforget(KEY)
        await asyncio.create_task(cache.aget(KEY))
        await cache.aset(KEY, product | {"price": 2})

    async_to_sync(scenario)()

    assert flushed(cache) == ("outside", 2)


def test_set_without_a_read_is_compared_with_the_cached_value(cache):
    elsewhere(cache.get, KEY)
    cache.set(KEY, row(price=2))
    rename()
    assert flushed(cache) == ("outside", 2)

    cache.forget(KEY)
    cache.set(KEY, row(price=3))
    assert flushed(cache) == ("a", 3)


def test_read_ends_with_its_request_or_task(cache):
    cache.get(KEY)
    cache.close()
    rename()
    cache.forget(KEY)

    cache.set(KEY, row())

    assert flushed(cache) == ("a", 1)


@pytest.mark.parametrize("is_bulk", [True, False])
def test_coalesced_changes_write_the_fields_of_each(cache, monkeypatch, is_bulk):
    monkeypatch.setattr(BulkUpsert, "_needs_row_by_row", lambda *_: not is_bulk)
    change(cache, price=2)
    change(cache, stock=5, labels={"new": 1})
    change(cache, stock=0)
    Product.objects.update(name="outside", stock=9)
    assert flushed(cache) == ("outside", 2)

    change(cache, labels={"new": True})
    assert cache.flush()

    product = Product.objects.get()
    assert product.stock == 0
    assert product.labels["new"] is True


def test_entry_of_an_earlier_release_writes_every_field(cache, monkeypatch):
    with monkeypatch.context() as patch:  # Such an entry lacks only the names of its fields.
        patch.setattr(cache.tiers.journal_values.edits, "find", lambda *_: {})
        change(cache, name="b")
    change(cache, price=2)

    assert flushed(cache) == ("b", 2)


def test_second_set_of_one_value_does_not_repeat_the_first(cache):
    product = cache.get(KEY) | {"name": "b"}
    cache.set(KEY, product)
    assert cache.flush()
    rename()

    cache.set(KEY, product | {"price": 2})

    assert flushed(cache) == ("outside", 2)


def test_last_set_wins_among_the_writers_of_the_cache(cache):
    product = cache.get(KEY)
    elsewhere(lambda: change(cache, name="b"))
    assert cache.flush()
    cache.forget(KEY)

    cache.set(KEY, product | {"price": 2})

    assert flushed(cache) == ("a", 2)


@pytest.mark.parametrize(("source", "key"), [(Products, KEY), (Stocks, "stock:1")])
def test_touch_writes_nothing(cache, open_cache, source, key):
    cache = open_cache(source)
    assert cache.touch(key, 600)
    Product.objects.update(stock=9)
    before = Product.objects.values().get()

    assert cache.flush()

    assert Product.objects.values().get() == before
    assert cache.get(key) in (9, row(stock=9))


@pytest.mark.parametrize("then", ["retry", "set", "touch"])
def test_rejected_change_keeps_its_fields(cache, then):
    change(cache, price=2, maker_id=7)
    assert cache.flush()
    assert dead_letters(cache).exists()
    Maker.objects.create(id=7)
    rename()

    steps = {"retry": retry, "set": lambda c: change(c, stock=5), "touch": lambda c: c.touch(KEY)}
    steps[then](cache)

    assert flushed(cache) == ("outside", 2)
    assert not dead_letters(cache).exists()


def test_value_that_was_loaded_after_a_rejection_does_not_inherit_its_fields(cache):
    change(cache, name="too long" * 9)
    assert cache.flush()
    cache.forget(KEY)
    change(cache, price=2)
    rename()

    assert flushed(cache) == ("outside", 2)


def test_overridden_store_can_change_another_field(cache, open_cache):
    class Naming(Products):
        def store(self, batch):
            for value in batch.values():
                value["name"] = f"at {value['price']}"
            super().store(batch)

    cache = open_cache(Naming)
    change(cache, price=2)

    assert flushed(cache) == ("at 2", 2)


def test_thousand_rows_keep_their_own_fields(cache):
    Product.objects.bulk_create(Product(id=pk, name="a") for pk in range(2, 1001))
    products = cache.get_many(f"product:{pk}" for pk in range(1, 1001))
    rename()
    cache.clear()
    for index, product in enumerate(products.values()):
        product["price" if index % 2 else "stock"] = 7

    cache.set_many(products)

    assert cache.flush(wait=60)
    assert Product.objects.filter(name="outside", price=7, stock=0).count() == 500
    assert Product.objects.filter(name="outside", stock=7).count() == 500


def test_random_interleavings_keep_the_last_write_of_each_field(cache):
    """Three callers change the price and the stock, while other code changes the name."""
    rng = random.Random(1)
    callers = [Context() for _ in range(3)]
    read = [caller.run(cache.get, KEY) for caller in callers]
    expected = row()
    for step in range(300):
        at = rng.randrange(3)
        match rng.choice(["get", "set", "set", "rename", "forget", "clear", "touch", "flush"]):
            case "get":
                read[at] = callers[at].run(cache.get, KEY)
            case "set":
                read[at] |= {rng.choice(["price", "stock"]): rng.randrange(3)}
                callers[at].run(cache.set, KEY, read[at])
                expected = read[at] | {"name": expected["name"]}
            case "rename":
                expected["name"] = str(step)
                Product.objects.update(name=str(step))
            case "forget":
                cache.forget(KEY)
            case "clear":
                cache.clear()
            case "touch":
                cache.touch(KEY)
            case "flush":
                assert cache.flush()
                assert Product.objects.values(*Products.fields).get() == expected, step
