"""Key versions, prefixes, key functions and key warnings."""

import re
import uuid
import warnings
from typing import Any

import pytest
from django.core.cache import CacheKeyWarning

from coordination.caches.backends.coherent import CoherentCache
from tests.support.caches.backends import Make


def custom_key(key: str, prefix: str, version: int) -> str:
    return f"CUSTOM-{prefix}-{version}-{key}"


def test_versions_have_separate_values(make: Make) -> None:
    first, second = make(), make(VERSION=2)
    first.set("key", 1)
    assert first.get("key", version=1) == 1
    assert first.get("key", version=2) is None
    assert second.get("key") is None
    assert second.get("key", version=1) == 1
    assert first.add("key", 2, version=2) is True
    assert first.add("key", 3, version=2) is False
    assert (first.get("key"), second.get("key")) == (1, 2)
    assert second.has_key("key", version=3) is False
    assert second.incr("key") == 3
    assert first.incr("key", 5, version=2) == 8
    assert first.decr("key", version=2) == 7
    assert first.get("key") == 1
    assert first.touch("key", version=3) is False
    assert second.delete("key") is True
    assert (first.get("key"), second.get("key")) == (1, None)


def test_many_methods_respect_versions(make: Make) -> None:
    first, second = make(), make(VERSION=2)
    first.set_many({"a": 1, "b": 2}, version=2)
    assert first.get_many(["a", "b"]) == {}
    assert second.get_many(["a", "b"]) == {"a": 1, "b": 2}
    assert first.get_many(["a", "b"], version=2) == {"a": 1, "b": 2}
    first.delete_many(["a"])
    assert second.get_many(["a", "b"]) == {"a": 1, "b": 2}
    first.delete_many(["a"], version=2)
    assert second.get_many(["a", "b"]) == {"b": 2}


def test_a_value_moves_to_another_version(make: Make) -> None:
    first, second = make(), make(VERSION=2)
    second.set("key", 42)
    assert second.incr_version("key") == 3
    assert (second.get("key"), first.get("key", version=3)) == (None, 42)
    assert first.decr_version("key", version=3) == 2
    assert second.get("key") == 42
    first.set("null", None)
    assert first.incr_version("null") == 2
    assert second.get("null", "gone") is None
    with pytest.raises(ValueError, match="nothing"):
        first.incr_version("nothing")
    with pytest.raises(ValueError, match="nothing"):
        first.decr_version("nothing", version=2)


def test_get_or_set_respects_the_version(cache: CoherentCache) -> None:
    assert cache.get_or_set("key", 1979, version=2) == 1979
    assert cache.get("key") is None
    assert cache.get_or_set("key", 42, version=1) == 42
    assert cache.get_or_set("key", 43, version=2) == 1979


def test_prefixes_do_not_see_each_other(make: Make) -> None:
    cache, other = make(), make(KEY_PREFIX=f"{uuid.uuid4()}")
    cache.set("key", 1)
    assert other.has_key("key") is False
    other.set("key", 2)
    assert (cache.get("key"), other.get("key")) == (1, 2)


def test_custom_key_function(make: Make) -> None:
    plain, custom = make(), make(KEY_FUNCTION=custom_key)
    by_path = make(KEY_FUNCTION=f"{__name__}.custom_key")
    plain.set("key", 1)
    assert custom.get("key") is None
    custom.set("key", 2)
    assert (plain.get("key"), by_path.get("key")) == (1, 2)


CALLS: dict[str, tuple[Any, ...]] = {
    "add": ("KEY", 1),
    "get": ("KEY",),
    "set": ("KEY", 1),
    "incr": ("KEY",),
    "decr": ("KEY",),
    "touch": ("KEY",),
    "delete": ("KEY",),
    "get_many": (["KEY", "b"],),
    "set_many": ({"KEY": 1, "b": 2},),
    "delete_many": (["KEY", "b"],),
}


@pytest.mark.parametrize(
    ("key", "warning"),
    [
        ("key with spaces and 清", "characters that will cause errors if used with memcached"),
        ("a" * 250 + "清", "longer than 250"),
    ],
)
def test_memcached_key_warning_is_issued_on_every_call(
    cache: CoherentCache, key: str, warning: str
) -> None:
    def named(argument: Any) -> Any:
        if isinstance(argument, dict):
            return {named(each): value for each, value in argument.items()}
        if isinstance(argument, list):
            return [named(each) for each in argument]
        return key if argument == "KEY" else argument

    for call, arguments in CALLS.items():
        with pytest.warns(CacheKeyWarning, match=re.escape(warning)):
            getattr(cache, call)(*map(named, arguments))
    with warnings.catch_warnings(action="ignore", category=CacheKeyWarning):
        cache.set(key, "all the same")
        assert cache.get(key) == "all the same"


def test_unhashable_key_works(cache: CoherentCache) -> None:
    cache.set([1], "one")
    assert cache.get([1]) == "one"
