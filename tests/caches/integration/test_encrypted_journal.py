"""Encryption of the write-back journal and its dead letters, and of django-redis's entries."""

import pickle
import uuid

import pytest

from coordination import DecryptionFailed
from coordination.caches import WriteNotifyCache, reencryption
from coordination.caches.balance import balance, dead_letters
from coordination.caches.client.write_back.flusher import Flusher
from coordination.caches.stores.redis.store import shard_of
from coordination.security import failures
from dashboard.format.links import cache_url
from tests.support.caches.backends import entry
from tests.support.caches.encryption_keys import MARKER, UseKeys, scan_all
from tests.support.dashboard.caches import cache_operator, record
from tests.support.dashboard.users import signed_in
from tests.support.shop.fixtures import Open, row
from tests.support.shop.models import Maker, Product


def locations(settings, cache) -> list:
    own = entry("WriteBackCache", SOURCE="tests.support.shop.sources.Products")
    settings.CACHES = {"default": own | {"KEY_PREFIX": cache.key_prefix}}
    return reencryption.locations()


def test_change_without_its_key_waits_in_the_journal(
    open_cache: Open, use_keys: UseKeys, caplog: pytest.LogCaptureFixture
) -> None:
    cache = open_cache(MAX_STALENESS=0)
    use_keys("a")
    cache.set("product:1", row(name="first"))
    cache.set("product:1", row(name=MARKER))
    use_keys("b")
    cache.set("product:2", row())
    blocked = shard_of(cache.name_of("product:1"))
    others = [n for n in range(3, 60) if shard_of(cache.name_of(f"product:{n}")) != blocked]
    cache.set(f"product:{others[0]}", row())

    assert cache.flush([f"product:{others[0]}"])
    assert cache.flush(wait=0.05) is False
    cache.forget("product:1")
    with pytest.raises(DecryptionFailed):
        cache.get("product:1")
    assert "'a'" in caplog.text
    assert not Product.objects.filter(id=1).exists()

    use_keys("b", "a")
    assert cache.flush()
    assert (Product.objects.get(id=1).name, Product.objects.count()) == (MARKER, 3)
    assert (balance(cache).dead, balance(cache).missing) == (0, 0)


def test_new_write_replaces_an_undecryptable_change(open_cache: Open, use_keys: UseKeys) -> None:
    cache = open_cache()
    use_keys("lost")
    cache.set("product:1", row(name="lost"))
    use_keys("a")
    for _ in range(5):  # the repair is beyond the flusher's first batch
        cache.delete_row("product:1")
    cache.set("product:1", row(name="repaired"))
    assert cache.flush()
    assert (Product.objects.get().name, balance(cache).missing) == ("repaired", 0)


def test_update_of_an_undecryptable_creation_creates_the_row(
    open_cache: Open, use_keys: UseKeys
) -> None:
    cache = open_cache()
    use_keys("lost")
    for _ in range(5):  # the repair is beyond the flusher's first batch
        cache.set("product:1", row(name="lost"))
    use_keys("a")
    cache.set("product:1", row(name="repaired"))
    flusher = Flusher(cache.tiers.journal, cache.tiers.source_adapter)

    assert flusher.step() < 5
    flusher.step()

    assert Product.objects.get().name == "repaired"


def test_later_change_writes_the_fields_of_an_undecryptable_one(
    open_cache: Open, use_keys: UseKeys
) -> None:
    Product.objects.create(id=1)
    cache = open_cache()
    use_keys("old")
    cache.set("product:1", cache.get("product:1") | {"price": 2})
    use_keys("new", "old")
    cache.set("product:1", cache.get("product:1") | {"stock": 3})
    Product.objects.update(name="outside")
    use_keys("new")

    assert cache.flush()

    assert Product.objects.values_list("name", "price", "stock").get() == ("outside", 2, 3)


def test_journal_is_reported_until_it_is_flushed(
    open_cache: Open, use_keys: UseKeys, settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reencryption, "ENTRIES", 2)
    cache = open_cache("tests.support.shop.sources.Stocks")
    use_keys("a")
    cache.set("stock:1", 0)
    for _ in range(4):
        cache.incr("stock:1")
    use_keys("b", "a")
    cache.forget("stock:1")
    assert cache.get("stock:1") == 4

    assert scan_all(locations(settings, cache), rewrite=False).by_key == {"a": 5, "b": 1}
    assert cache.flush()
    assert scan_all(reencryption.locations()).by_key == {"b": 1}
    assert Product.objects.get().stock == 4


def test_dead_letter_is_encrypted_waits_for_its_key_and_is_rotated(
    open_cache: Open, use_keys: UseKeys, settings
) -> None:
    cache = open_cache()
    flusher = Flusher(cache.tiers.journal, cache.tiers.source_adapter)
    cache.set("product:3", row(stock=MARKER))
    assert flusher.step()
    use_keys("a")
    cache.set("product:1", row(stock=MARKER))
    cache.set("product:2", row(maker_id=5))
    while flusher.step():
        pass

    def in_clear() -> list[tuple[bool, bool]]:
        letters = dead_letters(cache).order_by("key")
        return [(MARKER in it.reason, MARKER.encode() in bytes(it.payload)) for it in letters]

    assert in_clear() == [(False, False), (False, False), (True, True)]
    use_keys("b")
    flusher.retry()
    assert [letter.attempts for letter in dead_letters(cache).order_by("key")] == [1, 1, 2]

    use_keys("b", "a")
    assert scan_all(locations(settings, cache)).by_key == {"b": 9}
    use_keys("b")
    Maker.objects.create(id=5, name="late")
    flusher.retry()
    assert Product.objects.get().id == 2
    assert in_clear() == [(False, False)] * 2
    assert all(MARKER in letter.read_reason() for letter in dead_letters(cache))


def test_entries_of_django_redis_still_open(
    location: str, use_keys: UseKeys, request: pytest.FixtureRequest
) -> None:
    use_keys("a")
    cache = WriteNotifyCache(location, {"KEY_PREFIX": f"test-{uuid.uuid4().hex}"})
    request.addfinalizer(cache.tiers.close)
    store = cache.tiers.values.store
    store.call("SET", cache.name_of("k"), pickle.dumps(MARKER), "EX", 60)
    store.call("SET", cache.name_of("n"), 7, "EX", 60)
    assert (cache.get("k"), cache.incr("n"), cache.get("n")) == (MARKER, 8, 8)
    assert store.call("EXISTS", cache.name_of("n")) == 0


def test_failures_of_the_source_are_on_the_caches_page(
    open_cache: Open, use_keys: UseKeys, monkeypatch, caplog
) -> None:
    def unavailable(_):
        raise OSError(MARKER)

    cache = open_cache()
    flusher = Flusher(cache.tiers.journal, cache.tiers.source_adapter)
    use_keys("a")
    cache.set("product:1", row(stock=MARKER))
    flusher.step()
    flusher.retry()
    cache.set("product:2", row())
    for method in ("load", "store"):
        monkeypatch.setattr(cache.tiers.source_adapter.source, method, unavailable)
    for call in (flusher.step, flusher.step, lambda: cache.get("product:3")):
        with pytest.raises(OSError, match=MARKER):
            call()

    key, saved = cache.name_of("product:1").decode(), failures.recent("cache", cache.tiers.name)
    expected = [("load", 1), ("flush", 2), ("flush", 1), (key, 2), (key, 1)]
    assert [(each.part, each.attempt) for each in saved] == expected
    assert ("in unavailable" in caplog.text, MARKER in caplog.text) == (True, False)
    record("shop", name=cache.tiers.name)
    assert "in unavailable" in signed_in(cache_operator()).get(cache_url("shop")).text
