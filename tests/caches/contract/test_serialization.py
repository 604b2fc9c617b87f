"""The serializers and compressors of django-redis."""

import struct
from enum import IntEnum
from typing import Any

import pytest
from asgiref.sync import async_to_sync

from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.caches.client.write_migrate.tiers import OWNERSHIP_GRANTED
from tests.support.caches.backends import Make

PLAIN: list[Any] = [0, 7, -(2**60), 1.5, True, None, "", "7", "Iñtërnâtiônàl", [1, {"a": "b"}]]
LONG = {"text": "so that it is worth it " * 100}


class Size(IntEnum):
    FORTY_NINE = 49


@pytest.mark.parametrize(
    "serializer", ["json.JSONSerializer", "msgpack.MSGPackSerializer", "pickle.PickleSerializer"]
)
def test_serializers(make: Make, serializer: str) -> None:
    options = {"SERIALIZER": f"django_redis.serializers.{serializer}"}
    here, elsewhere = make(options=options), make(options=options | {"MAX_STALENESS": 0})
    for value in (*PLAIN, LONG, Size.FORTY_NINE):
        here.set("key", value)
        for cache in (here, elsewhere):
            read = cache.get("key", "nothing")
            assert read == value
            assert isinstance(value, type(read))
    here.set("number", 41)
    assert here.incr("number") == 42
    assert elsewhere.get("number") == 42


@pytest.mark.parametrize(
    "compressor",
    [
        "zlib.ZlibCompressor",
        "lzma.LzmaCompressor",
        "gzip.GzipCompressor",
        "identity.IdentityCompressor",
    ],
)
def test_compressors(make: Make, compressor: str) -> None:
    if compressor.startswith("gzip"):
        pytest.importorskip("django_redis.compressors.gzip", reason="django-redis 5.4 lacks it")
    options = {"COMPRESSOR": f"django_redis.compressors.{compressor}"}
    here, elsewhere = make(options=options), make(options=options | {"MAX_STALENESS": 0})
    for value in (*PLAIN, LONG, b"\x00" * 5000):
        here.set("key", value)
        assert here.get("key", "nothing") == value
        assert elsewhere.get("key", "nothing") == value
    here.set("number", 2**52)
    assert here.incr("number") == 2**52 + 1


def test_size_limit_applies_after_compression(make: Make) -> None:
    options = {
        "COMPRESSOR": "django_redis.compressors.zlib.ZlibCompressor",
        "VALUE_BYTES_MAX": 1000,
    }
    cache = make(options=options)
    cache.set("key", "x" * 10_000)
    assert cache.get("key") == "x" * 10_000


def test_float_that_ends_in_digit_bytes_is_not_treated_as_an_integer(make: Make) -> None:
    cache = make(options={"SERIALIZER": "django_redis.serializers.msgpack.MSGPackSerializer"})
    (nearly_pi,) = struct.unpack(">d", b"\x40\x09\x21\xfb\x54\x44\n5")
    cache.set("key", nearly_pi)
    assert cache.incr("key") == nearly_pi + 1


def test_undeserializable_value_names_its_key_or_is_recomputed(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    here, elsewhere = make(), make(options={"MAX_STALENESS": 0})
    here.set("sizes", [Size.FORTY_NINE])
    monkeypatch.delattr(f"{__name__}.Size")  # as after a deployment
    with pytest.raises(AttributeError, match="Size") as error:
        elsewhere.get("sizes")
    assert ":1:sizes" in error.value.__notes__[0]
    if isinstance(elsewhere, WriteBackCache):  # the value may be the only copy of the data
        with pytest.raises(AttributeError, match="Size"):
            elsewhere.get_or_set("sizes", list)
        assert elsewhere.delete("sizes") is True
    assert elsewhere.get_or_set("sizes", lambda: [49]) == [49]
    assert here.get_or_set("sizes", list) == [49]


@pytest.mark.parametrize("is_async", [False, True])
def test_calls_that_do_not_need_the_old_value_survive_a_moved_class(
    make: Make, monkeypatch: pytest.MonkeyPatch, is_async: bool
) -> None:
    cache = make(options={"MAX_STALENESS": 0})
    cache.set("sizes", [Size.FORTY_NINE])
    monkeypatch.delattr(f"{__name__}.Size")

    def call(name: str, *args: Any) -> Any:
        method = async_to_sync(getattr(cache, f"a{name}")) if is_async else getattr(cache, name)
        return method("sizes", *args)

    if isinstance(cache, WriteMigrateCache):  # a key's new owner loads the value in advance
        cache.tiers.listener.handle_message(OWNERSHIP_GRANTED + cache.make_key("sizes").encode())
    assert "sizes" in cache
    assert call("has_key") is True
    assert call("add", [1]) is False
    assert call("add", [1], 0) is False
    assert call("touch", 600) is True
    if isinstance(cache, WriteBackCache):  # the value may be the only copy of the data
        with pytest.raises(AttributeError, match="Size"):
            call("get_or_set", [49])
    else:
        assert call("get_or_set", [49]) == [49]
        assert call("get") == [49]
