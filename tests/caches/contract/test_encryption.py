"""Encrypted values on every cache backend."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import DecryptionFailed, InvalidArgument
from coordination.caches import reencryption
from coordination.caches.backends.coherent import CoherentCache
from coordination.security import redis_scan
from coordination.security.encryption import key_id_of
from tests.support.caches.backends import ON_BOTH_SERVERS, Make, entry, is_copied
from tests.support.caches.encryption_keys import MARKER, UseKeys, scan_all
from tests.support.waiting import until


def redis_key(cache: CoherentCache, key: str) -> bytes:
    return f"{cache.tiers.values.prefix}value:".encode() + cache.name_of(key)


def payload(cache: CoherentCache, key: str) -> bytes:
    return cache.tiers.values.store.call("GET", redis_key(cache, key)).partition(b"\n")[2]


def value_locations(settings, backend: str, cache: CoherentCache) -> list:
    location = cache.tiers.options.server.location
    own = entry(backend) | {"LOCATION": location, "KEY_PREFIX": cache.key_prefix}
    settings.CACHES = {"default": own}
    return reencryption.locations()[:1]


@pytest.mark.parametrize("keys", [(), ("a",)], ids=["off", "on"])
def test_value_is_in_redis_and_notifications_only_without_encryption(
    make: Make, use_keys: UseKeys, keys: tuple[str, ...]
) -> None:
    use_keys(*keys)
    cache = make(options={"NOTIFY": "update"})
    cache.set_many({"many": MARKER, "number": 47114711})
    cache.get_or_set("computed", lambda: MARKER)
    cache.set("moved", MARKER)
    cache.incr_version("moved")
    store, prefix = cache.tiers.values.store, cache.tiers.values.prefix.encode()
    subscription = store.subscribe(cache.tiers.values.channel)
    cache.add("added", MARKER)
    message = subscription.message(30)
    subscription.close()

    dump = [store.call("GET", key) for page in store.keys(prefix + b"value:*") for key in page]
    for page in store.keys(prefix + b"journal:*"):
        dump += [store.call("XRANGE", key, "-", "+") for key in page]
    found = [MARKER in repr(message), MARKER in repr(dump), "n47114711" in repr(dump)]
    assert found == [not keys] * 3
    other = make(options={"MAX_STALENESS": 0})
    assert other.get_many(["many", "computed", "added"]) == dict.fromkeys(
        ["many", "computed", "added"], MARKER
    )
    assert (other.get("number"), other.get("moved", version=2)) == (47114711, MARKER)


def test_notification_updates_a_local_copy(make: Make, use_keys: UseKeys, backend: str) -> None:
    use_keys("a")
    reads = {"READS": "snapshot"} if backend == "WriteMigrateCache" else {}
    writer, reader = make(options={"NOTIFY": "update"}), make(options=reads)
    writer.set("k", "old")
    until(lambda: is_copied(reader, "k"), "a local copy")
    writer.set("k", "new")
    until(
        lambda: getattr(reader.tiers.near.copies.get(reader.name_of("k")), "value", 0) == "new",
        "the updated copy",
    )


def test_limit_applies_to_the_clear_compressed_value(make: Make, use_keys: UseKeys) -> None:
    options = {"COMPRESSOR": "django_redis.compressors.zlib.ZlibCompressor", "MAX_STALENESS": 0}
    cache = make(options=options)
    cache.set("k", "x" * 100_000)
    use_keys("a")
    size = len(payload(cache, "k"))
    exact = make(options=options | {"VALUE_BYTES_MAX": size})
    exact.set("k", "x" * 100_000)
    assert (exact.get("k"), key_id_of(payload(cache, "k"))) == ("x" * 100_000, "a")
    with pytest.raises(InvalidArgument):
        exact.set("k", os.urandom(size))


def test_missing_key_is_an_error_and_keeps_the_value(
    make: Make, use_keys: UseKeys, backend: str
) -> None:
    ignoring = {"IGNORE_EXCEPTIONS": True} if backend == "WriteNotifyCache" else {}
    cache = make(options={"MAX_STALENESS": 0, **ignoring})
    use_keys("a")
    cache.set("k", 1)
    use_keys()
    for call in (cache.get, cache.incr, cache.incr_version, cache.get_entry):
        with pytest.raises(DecryptionFailed):
            call("k")
    assert cache.add("k", 2) is False
    use_keys("b", "a")
    assert cache.get("k") == 1


def test_value_copied_from_another_key_is_recomputed_unless_it_is_write_back(
    make: Make, use_keys: UseKeys, backend: str
) -> None:
    use_keys("a")
    cache = make(options={"MAX_STALENESS": 0})
    cache.set("admin", "yes")
    cache.tiers.values.store.call("COPY", redis_key(cache, "admin"), redis_key(cache, "guest"))
    with pytest.raises(DecryptionFailed):
        cache.get("guest")
    if backend == "WriteBackCache":
        with pytest.raises(DecryptionFailed):
            cache.get_or_set("guest", lambda: "no")
    else:
        assert cache.get_or_set("guest", lambda: "no") == cache.get("guest") == "no"


def test_increment_encrypts_a_clear_integer_and_keeps_its_expiry(
    cache: CoherentCache, use_keys: UseKeys
) -> None:
    cache.set("n", 5, 600)
    store = cache.tiers.values.store
    expires = store.call("PEXPIRETIME", redis_key(cache, "n"))
    use_keys("a")
    assert [cache.incr("n") for _ in range(30)][-1] == 35
    assert key_id_of(payload(cache, "n")) == "a"
    use_keys("a", ENCRYPT=False)
    assert (cache.decr("n"), payload(cache, "n")) == (34, b"34")
    assert store.call("PEXPIRETIME", redis_key(cache, "n")) == expires


@pytest.mark.cases(ci=1)
@ON_BOTH_SERVERS
def test_rotation_under_load_loses_nothing(
    make: Make, use_keys: UseKeys, backend: str, settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(redis_scan, "SCAN_COUNT", 100)
    cache = make(options={"MAX_STALENESS": 0})
    locations = value_locations(settings, backend, cache)
    cache.set("clear", MARKER, 600)
    use_keys("a", "b")
    values = {f"k{number}": number for number in range(150)}
    cache.set_many(values | {"n": 0})
    store = cache.tiers.values.store
    before = cache.get_entry("clear").version, store.call("PEXPIRETIME", redis_key(cache, "clear"))
    assert scan_all(locations, rewrite=False).by_key.keys() == {None, "a"}

    with ThreadPoolExecutor(2) as pool:
        calls = [pool.submit(cache.incr, "n") for _ in range(200)]
        for keys in (("b", "a"), ("a", "b"), ("b", "a")):
            use_keys(*keys)
            scan_all(locations)
        assert sorted(call.result() for call in calls) == list(range(1, 201))

    use_keys("b", "a")
    assert scan_all(locations).by_key.keys() == {"b"}
    use_keys("b")
    assert cache.get_many([*values, "n", "clear"]) == values | {"n": 200, "clear": MARKER}
    after = cache.get_entry("clear").version, store.call("PEXPIRETIME", redis_key(cache, "clear"))
    assert after == before


def test_rewrite_leaves_a_concurrent_write_and_an_unreadable_value(
    make: Make, use_keys: UseKeys, backend: str, settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache = make(options={"MAX_STALENESS": 0})
    locations = value_locations(settings, backend, cache)
    use_keys("lost")
    cache.set("unreadable", 1)
    use_keys("a")
    cache.set("k", "old")
    use_keys("b", "a")
    visit = reencryption.visit_bytes

    def write_first(batch, stored, context, replace) -> None:
        if context.endswith(":k"):
            cache.set("k", "new")
        visit(batch, stored, context, replace)

    monkeypatch.setattr(reencryption, "visit_bytes", write_first)
    total = scan_all(locations)
    assert (total.rewritten, total.unreadable, total.by_key) == (0, 1, {"lost": 1, "b": 1})
    assert cache.get("k") == "new"
