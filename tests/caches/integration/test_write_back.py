"""A write-back cache writes to Redis at once, and to the database later and exactly once."""

import asyncio
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from django.db import OperationalError, connections, transaction

from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.balance import balance, dead_letters
from coordination.caches.stores.tables import CacheWatermark
from coordination.connections.django_db import deadlines
from coordination.exceptions import (
    ConflictError,
    InvalidArgument,
    NotSupportedByStore,
    OutcomeUnknown,
    StoreUnavailable,
)
from tests.support.connections.own_redis import OwnRedis
from tests.support.shop.fixtures import Open, row
from tests.support.shop.models import Offer, Product
from tests.support.shop.sources import Offers
from tests.support.transactions.branch_modes import LITE, sqlite
from tests.support.waiting import until

pytestmark = pytest.mark.cases(valkey=1)


def evict(cache: WriteBackCache) -> int:
    """Delete all values as Redis eviction would, and return how many there were."""
    values = cache.tiers.values
    pages = values.keys(f"{values.prefix}value:".encode())
    return sum(values.store.call("DEL", *page) for page in pages)


def test_a_write_is_in_the_database_after_the_flush(open_cache: Open) -> None:
    cache = open_cache()
    cache.set("product:7", row(name="new", price=Decimal("1.50"), labels={"x": [1]}))
    assert not Product.objects.exists()

    assert cache.flush()

    found = Product.objects.get()
    assert (found.id, found.name, found.price, found.labels) == (7, "new", 1.5, {"x": [1]})


def test_reads_do_not_wait_forever_for_the_database(
    open_cache: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache = open_cache()
    monkeypatch.setattr(deadlines, "STATEMENT_MS", 200)

    with transaction.atomic(), connections["default"].cursor() as cursor:
        # The miss reads on another connection, which the lock blocks.
        cursor.execute(f"LOCK TABLE {Product._meta.db_table}")
        with pytest.raises(StoreUnavailable) as raised:
            cache.get("product:7")

    assert isinstance(raised.value, OperationalError)
    with closing(connections.create_connection("default")) as other, other.cursor() as cursor:
        cursor.execute("BEGIN; LOCK TABLE " + CacheWatermark._meta.db_table)
        with pytest.raises(StoreUnavailable):
            balance(cache)


def test_only_the_last_change_of_a_key_is_written(open_cache: Open) -> None:
    cache = open_cache()
    cache.set("product:1", row(name="first"))
    cache.delete_row("product:1")
    cache.set("product:1", row(name="second"))
    cache.set("product:2", row())
    cache.delete_row("product:2")

    assert cache.flush()

    assert [product.name for product in Product.objects.all()] == ["second"]


def test_existing_rows_keep_their_other_columns(open_cache: Open) -> None:
    before = Product.objects.create(id=1, name="old", stock=3)

    cache = open_cache("tests.support.shop.sources.Stocks")
    cache.set("stock:1", 8)
    assert cache.flush()

    after = Product.objects.get()
    assert (after.name, after.stock, after.code) == ("old", 8, before.code)
    assert after.changed_at > before.changed_at


def test_row_changed_by_another_writer_is_not_overwritten(open_cache: Open) -> None:
    Offer.objects.bulk_create([Offer(id=1, price=1), Offer(id=2, price=1), Offer(id=3, price=1)])
    cache = open_cache("tests.support.shop.sources.Offers")
    read = cache.get_many(["offer:1", "offer:2", "offer:3"])
    for price in (2, 3):  # flushes in between do not invalidate the version that was read
        cache.set_many({key: value | {"price": price} for key, value in read.items()})
        assert cache.flush()
        assert set(Offer.objects.values_list("price", flat=True)) == {price}

    Offer.objects.filter(id=1).update(price=50)
    Offer.objects.filter(id=2).delete()
    cache.set_many({key: value | {"price": 4} for key, value in read.items()})
    assert cache.flush()

    assert dict(Offer.objects.values_list("id", "price")) == {1: 50, 3: 4}
    assert {letter.key[-7:]: letter.reason[:13] for letter in dead_letters(cache)} == {
        "offer:1": "ConflictError",
        "offer:2": "ConflictError",
    }
    # This process learns of the eviction by a notification, like any other.
    until(lambda: cache.get("offer:1")["price"] == 50, "a row is read anew")
    until(lambda: cache.get("offer:2") is None, "a row is missed")
    with pytest.raises(InvalidArgument, match=r"version of .offer:1. is .5."):
        cache.set("offer:1", {"price": 5, "version": "5"})
    cache.set("offer:1", {"price": 5})  # a value without a version overwrites
    assert cache.flush()
    assert Offer.objects.get(id=1).price == 5


def test_instance_loaded_before_a_flush_cannot_be_saved(open_cache: Open) -> None:
    offer = Offer.objects.create(id=1)
    cache = open_cache("tests.support.shop.sources.Offers")
    cache.set("offer:1", {"price": 2})
    assert cache.flush()
    with pytest.raises(ConflictError):
        offer.save()
    offer.refresh_from_db()
    offer.save()


def test_forget_reloads_the_row(open_cache: Open) -> None:
    Product.objects.create(id=1, name="old")
    cache = open_cache()
    assert cache.get("product:1")["name"] == "old"
    Product.objects.update(name="new")
    cache.forget("product:1", "product:2")
    assert cache.get("product:1")["name"] == "new"


class Lite(Offers):
    using = LITE


def test_rows_in_sqlite_are_written_and_compared_too(
    installed: None, transactional_db: None, location: str, tmp_path: Path
) -> None:
    with sqlite(tmp_path):
        with connections[LITE].schema_editor() as editor:
            editor.create_model(Offer)
        options = {"SOURCE": Lite, "DURABILITY": "memory"}
        cache = WriteBackCache(location, {"KEY_PREFIX": "lite", "OPTIONS": options})
        offers = Offer.objects.using(LITE)
        for price in (1, 2):
            cache.set("offer:1", {"price": price})
            assert cache.flush()
            assert offers.get().price == price
        evict(cache)
        read = cache.get("offer:1")
        offers.update(price=50)
        cache.set("offer:1", read)
        assert cache.flush()
        assert offers.get().price == 50
        until(lambda: cache.get("offer:1")["price"] == 50, "the row is read anew")
        cache.tiers.close()


def test_missing_key_is_loaded_from_the_source_once(open_cache: Open) -> None:
    Product.objects.create(id=1, name="there", stock=3)
    cache = open_cache(MAX_STALENESS=0)

    assert cache.get("product:1")["name"] == "there"
    Product.objects.update(name="changed since")
    assert cache.get("product:1")["name"] == "there"
    assert cache.get("product:2") is None
    assert cache.get_many(["product:1", "product:2", "nonsense"]).keys() == {"product:1"}


def test_add_incr_and_touch_see_values_in_the_source(open_cache: Open) -> None:
    Product.objects.create(id=1, name="there", stock=3)
    cache = open_cache("tests.support.shop.sources.Stocks")

    assert cache.add("stock:1", 100) is False
    assert cache.incr("stock:1", 2) == 5
    with pytest.raises(ValueError, match="stock:2"):
        cache.incr("stock:2")
    cache.clear()
    assert cache.touch("stock:1", 60) is True
    assert cache.touch("stock:2", 60) is False
    assert cache.flush()
    assert Product.objects.get().stock == 5


def test_unflushed_change_is_read_from_the_journal(
    open_cache: Open,
) -> None:
    Product.objects.create(id=1, name="a", stock=3)
    Product.objects.create(id=2, name="a", stock=3)
    cache = open_cache("tests.support.shop.sources.Stocks", MAX_STALENESS=0)
    cache.set("stock:1", 4)
    cache.delete_row("stock:2")

    assert evict(cache) == 1
    assert cache.get("stock:1") == 4
    assert cache.get("stock:2") is None
    assert cache.incr("stock:1") == 5


def test_clear_and_expiry_keep_the_journal(open_cache: Open) -> None:
    cache = open_cache("tests.support.shop.sources.Stocks", MAX_STALENESS=0)
    Product.objects.create(id=1, name="a")
    Product.objects.create(id=2, name="a")
    cache.set("stock:1", 4)
    cache.set("stock:2", 5, timeout=0)
    cache.clear()

    assert cache.get_many(["stock:1", "stock:2"]) == {"stock:1": 4, "stock:2": 5}
    assert cache.flush()
    assert [product.stock for product in Product.objects.order_by("id")] == [4, 5]


def test_value_loaded_before_a_write_is_not_cached_after_it(open_cache: Open) -> None:
    """A write and its flush happen between the load and the cache fill."""
    Product.objects.create(id=1, name="a", stock=3)
    cache = open_cache("tests.support.shop.sources.Stocks", MAX_STALENESS=0)
    source_adapter = cache.tiers.source_adapter
    load = source_adapter.load
    overtaken = []

    def slow(keys: list[bytes]) -> dict[bytes, bytes]:
        found = load(keys)
        if not overtaken:
            overtaken.append(1)
            cache.set("stock:1", 4)
            assert cache.flush()
            evict(cache)
        return found

    source_adapter.load = slow  # type: ignore[method-assign]

    assert cache.get("stock:1") == 4
    assert cache.get("stock:1") == 4


def test_miss_inside_a_transaction_does_not_cache_uncommitted_rows(open_cache: Open) -> None:
    Product.objects.create(id=1, name="a", stock=3)
    cache = open_cache("tests.support.shop.sources.Stocks")

    with transaction.atomic():
        Product.objects.update(stock=9)
        assert cache.get("stock:1") == 3
        transaction.set_rollback(True)

    assert cache.get("stock:1") == 3


def test_flush_inside_a_transaction_survives_its_rollback(open_cache: Open) -> None:
    cache = open_cache()
    with transaction.atomic():
        cache.set("product:1", row())
        assert cache.flush()
        transaction.set_rollback(True)

    assert Product.objects.count() == 1


def test_value_that_does_not_fit_the_source_is_rejected_at_once(open_cache: Open) -> None:
    cache = open_cache()

    with pytest.raises(InvalidArgument, match="product:07"):  # a row has only one key
        cache.set("product:07", row())
    with pytest.raises(InvalidArgument, match=r"product:\{id\}"):
        cache.set("article:1", row())
    with pytest.raises(InvalidArgument, match="price"):
        cache.set("product:1", {"name": "a"})
    with pytest.raises(InvalidArgument, match="price"):
        cache.set_many({"product:1": row(), "product:2": 7})

    assert balance(cache).acknowledged == 0


def test_entry_reports_its_durability(open_cache: Open) -> None:
    cache = open_cache(DURABILITY="memory")
    cache.set("product:1", row())
    entry = cache.get_entry("product:1")
    assert entry is not None
    assert entry.durability == "memory"

    cache.flush(["product:1"])

    entry = cache.get_entry("product:1")
    assert entry is not None
    assert entry.durability == "db"


def test_write_with_db_durability_is_flushed_before_it_returns(open_cache: Open) -> None:
    cache = open_cache(DURABILITY="db")
    cache.set("product:1", row())
    cache.set_many({"product:2": row(), "product:3": row()})
    assert Product.objects.count() == 3


def test_full_journal_rejects_or_writes_through(open_cache: Open) -> None:
    def full(when: str) -> dict[str, object]:
        return {"HIGH_WATER": 1, "WHEN_FULL": when, "WAIT": 0.2 if when == "block" else 10}

    reject = open_cache(JOURNAL=full("reject"))
    reject.set("product:1", row())
    with pytest.raises(StoreUnavailable, match="concord flush"):
        reject.set("product:1", row(name="b"))
    with pytest.raises(StoreUnavailable, match="concord flush"):
        open_cache(JOURNAL=full("block")).set("product:1", row(name="b"))
    assert reject.set_many({"product:1": row(name="b")}) == ["product:1"]
    assert not Product.objects.exists()

    open_cache(JOURNAL=full("through")).set("product:1", row(name="through"))

    assert Product.objects.get().name == "through"
    assert reject.get("product:1")["name"] == "through"


def test_blocked_write_continues_when_the_journal_has_space(open_cache: Open) -> None:
    cache = open_cache(JOURNAL={"HIGH_WATER": 1})
    cache.set("product:1", row())

    async def both() -> None:
        waiting = asyncio.create_task(cache.aset("product:1", row(name="b")))
        await asyncio.sleep(0)
        await cache.aflush()
        await waiting

    asyncio.run(both())
    assert cache.flush()
    assert Product.objects.get().name == "b"


def test_slow_database_makes_the_outcome_unknown(open_cache: Open) -> None:
    cache = open_cache(DURABILITY="db", JOURNAL={"WAIT": 0.3})
    Product.objects.create(id=1, name="locked")
    with connections["default"].cursor() as cursor, transaction.atomic():
        cursor.execute("LOCK TABLE concord_cache_watermark")
        with pytest.raises(OutcomeUnknown, match="journal"):
            cache.set("product:1", row())
    assert cache.flush()
    assert Product.objects.get().name == "a"


def test_write_during_a_flush_stays_in_the_journal(open_cache: Open) -> None:
    cache = open_cache("tests.support.shop.sources.Stocks", MAX_STALENESS=0)
    cache.set("stock:1", 1)
    source_adapter = cache.tiers.source_adapter
    write, written = source_adapter.write, []

    def overtaken(changes: Any) -> list[bytes]:
        discarded = write(changes)
        if not written:
            written.append(cache.set("stock:1", 2))
        return discarded

    source_adapter.write = overtaken  # type: ignore[method-assign]
    Product.objects.create(id=1, name="a")

    assert cache.flush()
    assert Product.objects.get().stock == 1
    evict(cache)
    assert cache.get("stock:1") == 2


def test_delete_on_commit_and_other_versions_are_rejected(open_cache: Open) -> None:
    cache = open_cache("tests.support.shop.sources.Stocks")
    with pytest.raises(NotSupportedByStore, match="row"):
        cache.delete_on_commit("stock:1")
    with pytest.raises(NotSupportedByStore, match="version"):
        cache.set("stock:1", 1, version=2)
    cache.set("stock:1", 1, version=1)
    assert cache.get("stock:1") == 1


@pytest.mark.django_db(transaction=True)
def test_outcome_is_unknown_if_durability_cannot_be_confirmed(
    own_redis: OwnRedis,
) -> None:
    options = {"SOURCE": "tests.support.shop.sources.Sink", "DURABILITY": "db"}
    cache = WriteBackCache(own_redis.url, {"OPTIONS": options})
    with own_redis.client() as client:
        client.execute_command("ACL", "SETUSER", "default", "-xrevrange")
    with pytest.raises(OutcomeUnknown):
        cache.set("key", 1)
    assert cache.get("key") == 1
    cache.tiers.close()


def test_write_that_no_replica_confirms_raises_outcome_unknown(tmp_path: Path) -> None:
    folders = [tmp_path / name for name in ("primary", "replica")]
    for folder in folders:
        folder.mkdir()
    primary = OwnRedis(folders[0], "--repl-diskless-sync-delay", "0")
    replica = OwnRedis(folders[1], "--replicaof", "127.0.0.1", str(primary.port))
    options = {"SOURCE": "tests.support.shop.sources.Sink", "DURABILITY": "replica", "DEADLINE": 10}
    cache = WriteBackCache(primary.url, {"OPTIONS": options})
    try:
        with primary.client() as client:
            until(lambda: client.wait(1, 100) == 1, "it has a replica")
        cache.set("key", 1)
        replica.freeze()
        with pytest.raises(OutcomeUnknown, match="replica"):
            cache.set("key", 2)
        assert cache.get("key") == 2
    finally:
        cache.tiers.close()
        replica.kill()
        primary.kill()
