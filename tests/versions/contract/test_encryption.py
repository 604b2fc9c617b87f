"""Encrypted values of `optimistic()` on every store."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections

from coordination import DecryptionFailed, optimistic
from coordination.security import redis_scan
from coordination.versions import reencryption
from coordination.versions.core.types import VALUE_BYTES_MAX
from coordination.versions.stores.backends import version_store
from tests.support.caches.encryption_keys import MARKER, UseKeys, scan_all
from tests.support.guarded.optimistic_values import read, write, write_elsewhere
from tests.support.threads import at_once


@pytest.fixture
def alone(store: str, settings, request: pytest.FixtureRequest) -> str:
    """Make `store` the only store. Redis gets its own server, without other tests' values."""
    own = settings.COORDINATION["STORES"][store]
    if store == "redis":
        own = {"BACKEND": "redis", "LOCATION": request.getfixturevalue("own_redis").url}
    settings.COORDINATION = {"STORES": {store: own}, "DEFAULT": store}
    return store


def stored(store: str, name: str) -> str:
    return version_store(store).read(name).value


def test_value_is_encrypted_and_bound_to_its_name(store: str, name: str, use_keys: UseKeys) -> None:
    write(store, name, MARKER)
    assert MARKER in stored(store, name)
    use_keys("a")
    assert read(store, name) == (MARKER, 1)
    largest = MARKER.ljust(VALUE_BYTES_MAX - 2)
    write(store, name, largest)
    assert MARKER not in stored(store, name)
    assert read(store, name) == (largest, 2)

    values, other = version_store(store), f"{name}:copy"
    with values.block():
        values.write(other, values.read(other), stored(store, name), call=name)
    with pytest.raises(DecryptionFailed):
        read(store, other)
    write(store, other, "repaired")
    assert read(store, other) == ("repaired", 2)


def test_missing_key_keeps_the_value(store: str, name: str, use_keys: UseKeys) -> None:
    use_keys("a")
    write(store, name, 1)
    use_keys()
    with pytest.raises(DecryptionFailed):
        optimistic.run(lambda a: a.set(a.value + 1), name, using=store)
    use_keys("a")
    assert read(store, name) == (1, 1)


def test_rotation_under_load_loses_nothing(
    alone: str, use_keys: UseKeys, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reencryption, "ROWS", 2)
    monkeypatch.setattr(redis_scan, "SCAN_COUNT", 2)
    values = {"null": None, "number": 1.5, "text": "é", "object": {"b": [1], "a": MARKER}, "n": 0}
    for name, value in values.items():
        write(alone, name, value)

    def count() -> None:
        for _ in range(40):
            optimistic.run(lambda a: a.set(a.value + 1), "n", retries=1000)
        connections.close_all()

    use_keys("a", "b")
    with ThreadPoolExecutor(1) as pool:
        counting = pool.submit(count)
        for keys in (("a", "b"), ("b", "a"), ("a", "b")):
            use_keys(*keys)
            scan_all(reencryption.locations())
        counting.result()
    for options, key in (({}, "b"), ({"ENCRYPT": False}, None)):
        use_keys("b", "a", **options)
        assert scan_all(reencryption.locations()).by_key.keys() == {key}
    use_keys()
    expected = {name: (value, 1) for name, value in values.items()} | {"n": (40, 41)}
    assert {name: read(alone, name) for name in values} == expected


def test_rewrite_neither_conflicts_nor_overwrites(
    alone: str, use_keys: UseKeys, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(alone, "k", "old")
    use_keys("a")
    if alone != "lite":  # on SQLite, every concurrent write is a conflict
        for attempt in optimistic("k", retries=0):
            with attempt:
                at_once(lambda: scan_all(reencryption.locations()))
                attempt.set("newer")
    use_keys("b", "a")
    module = redis_scan if alone == "redis" else reencryption
    visit = module.visit_json_text

    def write_first(*arguments) -> None:
        write_elsewhere(alone, "k", "newest")
        visit(*arguments)

    monkeypatch.setattr(module, "visit_json_text", write_first)
    total = scan_all(reencryption.locations())
    assert (total.rewritten, total.by_key, read(alone, "k")[0]) == (0, {"b": 1}, "newest")
