"""The flusher writes the journal to the database without losing a change."""

import threading
from collections.abc import Mapping
from typing import Any

import pytest
from django.db import OperationalError, connection

from coordination.caches.balance import balance, dead_letters
from coordination.caches.client.write_back import flusher as cache_flusher
from coordination.caches.client.write_back.flusher import Flusher
from coordination.caches.stores.redis.store import SHARDS
from coordination.management.subcommands import flush
from coordination.runtime.shutdown import background_thread
from tests.support.logged_errors import logged_errors
from tests.support.shop.fixtures import Open, row
from tests.support.shop.models import Maker, Product
from tests.support.shop.sources import Sink
from tests.support.waiting import until


def test_rejected_row_is_dead_lettered_and_the_rest_is_written(
    open_cache: Open,
) -> None:
    cache = open_cache()
    for number in range(20):
        cache.set(f"product:{number}", row(name=f"p{number}"))
    cache.set("product:5", row(name="much longer than its column takes"))
    cache.set("product:6", row(maker_id=77))

    assert cache.flush()

    assert Product.objects.count() == 18
    found = balance(cache)
    assert (found.dead, found.journal, found.missing) == (2, 0, 0)
    assert {letter.key.rpartition(":")[2] for letter in dead_letters(cache)} == {"5", "6"}

    Maker.objects.create(id=77, name="late")
    cache.set("product:5", row(name="short"))
    cache.set("product:6", row(maker_id=77))
    assert cache.flush()
    assert (Product.objects.count(), balance(cache).dead) == (20, 0)


@pytest.mark.parametrize("price", ["cheap", float("nan"), [1]], ids=str)
def test_value_of_the_wrong_type_is_dead_lettered(open_cache: Open, price: Any) -> None:
    cache = open_cache()
    for number in range(20):
        cache.set(f"product:{number}", row())
    cache.set("product:5", row(price=price))

    assert cache.flush()

    assert Product.objects.count() == 19
    assert balance(cache).dead == 1


def test_the_balance_counts_every_acknowledged_change(open_cache: Open) -> None:
    cache = open_cache()
    for number in range(30):
        cache.set(f"product:{number % 7}", row(stock=number))
    assert cache.flush()
    cache.set("product:1", row(stock=1))
    cache.delete_row("product:2")

    found = balance(cache)

    assert (found.acknowledged, found.database, found.journal) == (32, 30, 2)
    assert (found.dead, found.missing) == (0, 0)
    assert found.oldest_s >= 0


def test_deleted_journal_entry_is_counted_as_missing(open_cache: Open) -> None:
    cache = open_cache()
    for number in range(3):
        cache.set("product:1", row(stock=number))
    shard = next(iter(cache.tiers.journal.last_numbers(range(16))))
    journal, store = cache.tiers.journal_values.journals[shard], cache.tiers.values.store
    store.call("XDEL", journal, store.call("XRANGE", journal, "-", "+")[1][0])
    assert balance(cache).missing == 1

    assert cache.flush()

    assert balance(cache).missing == 1


def test_key_with_a_deleted_journal_entry_is_read_from_the_database(open_cache: Open) -> None:
    cache = open_cache()
    cache.set("product:1", row(stock=1))
    assert cache.flush()
    cache.set("product:1", row(stock=2))
    (shard,) = cache.tiers.journal.last_numbers(range(SHARDS))
    cache.tiers.values.store.call("DEL", cache.tiers.journal_values.journals[shard])
    cache.clear()

    assert cache.get("product:1")["stock"] == 1
    assert balance(cache).missing == 1


def test_acknowledge_keeps_a_change_made_during_the_flush(open_cache: Open) -> None:
    cache = open_cache()
    journal, values = cache.tiers.journal, cache.tiers.journal_values
    held = journal.acquire_shards("a", lease_ms=60_000, shards=range(SHARDS), guest=False)
    cache.set_many({f"product:{number}": row() for number in range(200)})
    taken = journal.read_oldest(list(held.tokens), limit=1_000, deadline_ms=1_000)
    cache.set("product:7", row(stock=2))

    assert journal.acknowledge(held, taken)

    keys = [entry.key for entry in taken]
    waiting = values.is_unflushed(keys)
    assert [key for key, waits in zip(keys, waiting, strict=True) if waits] == [
        key for key in keys if key.endswith(b"product:7")
    ]


def test_flusher_with_an_expired_lease_is_fenced(
    open_cache: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache = open_cache()
    former, next_one = (Flusher(cache.tiers.journal, cache.tiers.source_adapter) for _ in range(2))
    monkeypatch.setattr(cache_flusher, "RENEW_S", 3600)
    monkeypatch.setattr(cache_flusher, "LEASE_MS", 50)
    cache.set("product:1", row(stock=1))
    assert former.step() == 1
    monkeypatch.setattr(cache_flusher, "LEASE_MS", 60_000)
    cache.set("product:1", row(stock=2))
    until(lambda: next_one.step() == 1, "the lease has passed")
    cache.set("product:1", row(stock=3))

    assert former.step() == 0

    assert Product.objects.get().stock == 2
    assert next_one.step() == 1
    assert Product.objects.get().stock == 3


def test_flushers_share_and_release_shards(open_cache: Open) -> None:
    journal = open_cache().tiers.journal

    def hold(owner: str, lease_ms: int = 60_000) -> int:
        return len(
            journal.acquire_shards(
                owner, lease_ms=lease_ms, shards=range(SHARDS), guest=False
            ).tokens
        )

    assert [hold("a"), hold("b"), hold("c")] == [16, 0, 0]
    assert [hold("a"), hold("b"), hold("c")] == [6, 6, 4]
    hold("a", 0)
    assert hold("b") + hold("c") == 16


def test_dead_letter_is_written_once_its_foreign_key_exists(
    caplog: pytest.LogCaptureFixture,
    open_cache: Open,
) -> None:
    cache = open_cache()
    flusher = Flusher(cache.tiers.journal, cache.tiers.source_adapter)
    cache.set("product:1", row(maker_id=5))
    cache.set("product:2", row(maker_id=6))
    while flusher.step():
        pass
    assert not Product.objects.exists()

    Maker.objects.create(id=5, name="late")
    flusher.retry()

    assert Product.objects.get().maker_id == 5
    (letter,) = dead_letters(cache)
    assert logged_errors(caplog) == ["IntegrityError"] * 2
    assert (letter.attempts, "Integrity" in letter.reason) == (2, True)
    assert balance(cache).database == 1


def test_value_beyond_a_limit_of_the_database_is_dead_lettered(open_cache: Open) -> None:
    class Oversized(Sink):
        def store(self, batch: Mapping[str, Any]) -> None:
            with connection.cursor() as cursor:  # Django raises OperationalError, as in an outage
                cursor.execute("SELECT repeat('ab', 2000000000)")

    cache = open_cache(Oversized)
    cache.set("key", 1)

    assert cache.flush()
    assert len(dead_letters(cache)) == 1


def test_flush_failure_is_logged(open_cache: Open, caplog: pytest.LogCaptureFixture) -> None:
    class Broken(Sink):
        def store(self, batch: Mapping[str, Any]) -> None:
            raise OperationalError("no space left on device")

    cache = open_cache(Broken)
    cache.set("key", 1)
    assert cache.flush(wait=0.05) is False
    assert "no space left on device" in caplog.text


def test_value_is_evicted_after_its_last_failed_attempt(
    open_cache: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cache_flusher, "ATTEMPTS_MAX", 3)
    Product.objects.create(id=1, name="there")
    cache = open_cache()
    flusher = Flusher(cache.tiers.journal, cache.tiers.source_adapter)
    cache.set("product:1", row(maker_id=5), None)
    while flusher.step():
        pass
    flusher.retry()
    assert cache.get("product:1")["maker_id"] == 5, "its maker may still come"
    flusher.retry()
    until(lambda: cache.get("product:1")["name"] == "there", "the local copy is invalidated")


def test_sequence_number_reused_after_a_crash_is_a_new_change(open_cache: Open) -> None:
    cache = open_cache()
    values = cache.tiers.journal_values
    cache.set("product:1", row(stock=1))
    (shard, end), *_ = cache.tiers.journal.last_numbers(range(SHARDS)).items()
    assert cache.flush()

    # Simulate a Redis whose append-only file ends before this change.
    values.store.call("SET", f"{values.prefix}number:{shard}", end - 1)
    values.store.call("SET", values.written[shard], 0)
    values.store.call("DEL", values.journals[shard])
    cache.set("product:1", row(stock=2))

    assert cache.tiers.journal.last_numbers([shard]) == {shard: end}
    assert cache.flush()
    assert Product.objects.get().stock == 2


def test_a_batch_that_was_too_large_is_followed_by_smaller_ones(
    open_cache: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes: list[int] = []

    class Sizes(Sink):
        def store(self, batch: Mapping[str, bytes]) -> None:
            sizes.append(sum(map(len, batch.values())))

    monkeypatch.setattr(cache_flusher, "BATCH_BYTES", 200_000)
    cache = open_cache(Sizes)
    cache.set_many({f"large:{number}": bytes(10_000) for number in range(100)})

    assert cache.flush()

    assert sum(sizes) == 1_000_000
    assert sizes[1] < sizes[0]


def test_idle_flusher_blocks_until_a_change_arrives(
    open_cache: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {"WAIT_MS": 100_000, "LEASE_MS": 300_000, "RENEW_S": 100}.items():
        monkeypatch.setattr(cache_flusher, name, value)
    cache, stop = open_cache(), threading.Event()
    with background_thread(lambda: flush._flush("shop", cache, stop), name="flush", stop=stop):
        until(lambda: b"cmd=xread" in cache.tiers.journal._store.call("CLIENT", "LIST"))
        cache.set("product:1", row())
        until(Product.objects.exists)
        stop.set()
        cache.set("product:2", row())  # ends the last wait
