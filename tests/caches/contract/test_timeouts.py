"""Timeouts of cached values."""

import pytest

from coordination.caches.backends.coherent import CoherentCache
from coordination.exceptions import InvalidArgument
from tests.support.caches.backends import ON_BOTH_SERVERS, Make
from tests.support.waiting import until

SOON = 0.05
LATER = 60

pytestmark = ON_BOTH_SERVERS


def test_value_expires_after_its_timeout(make: Make) -> None:
    cache, elsewhere = make(), make(options={"MAX_STALENESS": 0})
    cache.set("set", 1, SOON)
    cache.add("added", 1, SOON)
    cache.set_many({"many": 1}, SOON)
    for one in (cache, elsewhere):
        until(lambda one=one: not one.get_many(["set", "added", "many"]), "they end")
    assert cache.add("added", "again") is True
    assert cache.has_key("set") is False


def test_timeout_none_never_expires(cache: CoherentCache) -> None:
    for timeout in (None, float("inf"), 10**30):
        cache.set("set", 1, timeout)
        cache.set_many({"many": 1}, timeout)
        cache.delete("added")
        assert cache.add("added", 1, timeout) is True
        assert left_s(cache, "set", "many", "added") == [None, None, None]


def test_timeout_over_thirty_days_is_not_a_timestamp(cache: CoherentCache) -> None:
    """Memcached treats more than 30 days as a Unix timestamp."""
    cache.set("key", 1, 30 * 86400 + 1)
    (left,) = left_s(cache, "key")
    assert left is not None
    assert 30 * 86400 - 60 < left <= 30 * 86400 + 1


@pytest.mark.parametrize("over", [0, -1, -0.5])
def test_zero_or_negative_timeout_deletes_the_value(cache: CoherentCache, over: float) -> None:
    cache.set_many({"set": 1, "many": 1, "touched": 1})
    cache.set("set", 2, over)
    assert cache.add("added", 1, over) is True
    assert cache.set_many({"many": 2}, over) == []
    assert cache.touch("touched", over) is True
    assert cache.get_many(["set", "added", "many", "touched"]) == {}


def test_default_timeout_comes_from_the_settings(make: Make) -> None:
    assert left_of_a_new_value(make()) == pytest.approx(300, abs=30)
    assert left_of_a_new_value(make(TIMEOUT=7000)) == pytest.approx(7000, abs=30)
    assert left_of_a_new_value(make(TIMEOUT=None)) is None


def test_touch_sets_a_new_expiry(cache: CoherentCache) -> None:
    assert cache.touch("nothing") is False
    cache.set_many({"touched": [1], "default": 1, "for-ever": 1}, LATER)
    assert cache.touch("touched", 2 * LATER) is True
    assert cache.touch("default") is True
    assert cache.touch("for-ever", None) is True
    touched, default, for_ever = left_s(cache, "touched", "default", "for-ever")
    assert touched == pytest.approx(2 * LATER, abs=30)
    assert default == pytest.approx(300, abs=30)
    assert for_ever is None
    assert cache.get("touched") == [1]


def test_touch_updates_the_expiry_of_other_processes_copies(make: Make) -> None:
    here, elsewhere = make(), make(options={"MAX_STALENESS": 0})
    here.set("key", 1)
    elsewhere.touch("key", SOON)
    until(lambda: not here.has_key("key"), "it ends")


def test_incr_keeps_the_expiry(cache: CoherentCache) -> None:
    cache.set_many({"int": 1, "float": 1.5}, LATER)
    cache.incr("int")
    cache.incr("float")
    for left in left_s(cache, "int", "float"):
        assert left is not None
        assert LATER - 30 < left <= LATER


@pytest.mark.parametrize("timeout", ["60", float("nan"), [1]])
def test_non_numeric_timeout_is_rejected(cache: CoherentCache, timeout: object) -> None:
    cache.set("key", "former")
    with pytest.raises(InvalidArgument, match="timeout"):
        cache.set("key", 1, timeout)  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument, match="timeout"):
        cache.touch("key", timeout)  # type: ignore[arg-type]
    assert cache.get("key") == "former"


def left_of_a_new_value(cache: CoherentCache) -> float | None:
    cache.set("key", 1)
    (left,) = left_s(cache, "key")
    return left


def left_s(cache: CoherentCache, *keys: str) -> list[float | None]:
    """Return the remaining time to live of each key in Redis."""
    names = [cache.make_key(key).encode() for key in keys]
    found = cache.tiers.values.read(names)
    assert all(found)
    return [one.ttl_ms and one.ttl_ms / 1000 for one in found if one is not None]


def test_incr_of_a_float_does_not_move_the_expiry(cache: CoherentCache) -> None:
    values = cache.tiers.values
    expiry = [("PEXPIRETIME", values.keys_of(cache.make_key("key").encode())[0])]
    cache.set("key", 0.5, 600)
    (before,) = values.store.pipeline(expiry)

    for _ in range(100):
        cache.incr("key", 0.5)

    assert before > 0
    assert values.store.pipeline(expiry) == [before]


def test_float_can_expire_during_incr(cache: CoherentCache) -> None:
    for _ in range(30):
        cache.set("key", 0.5, 0.003)
        with pytest.raises(ValueError, match="not found"):
            while True:
                cache.incr("key", 0.5)
