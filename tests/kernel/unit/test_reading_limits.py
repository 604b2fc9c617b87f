"""Size, nesting and count are checked while a value is read."""

import bz2
import enum
import lzma
import tracemalloc
import zlib
from collections import OrderedDict, deque
from compression import zstd
from types import MappingProxyType

import pytest

from coordination.django_tasks.framework import normalize_json
from coordination.exceptions import InvalidArgument
from coordination.kernel import iterables
from coordination.kernel.decompression import TooLarge, decompress
from coordination.kernel.iterables import list_of
from coordination.kernel.json_values import BoundedNormalizer
from tests.support.endless import cycle, doubled, endless, nested

COMPRESSORS = {"zlib": zlib, "bz2": bz2, "lzma": lzma, "zstd": zstd}


class Plan(enum.StrEnum):
    PAID = "paid"


def normalize(value):
    return BoundedNormalizer(normalize_json).normalize(value, what="it", bytes_max=10_000)


def test_iterator_is_read_to_one_item_beyond_the_limit():
    assert list_of(iter("abc"), what="keys", count_max=3) == ["a", "b", "c"]
    for given in (endless(fail_after=4), [1, 2, 3, 4]):
        with pytest.raises(InvalidArgument, match="at most 3 items, but `keys`"):
            list_of(given, what="keys", count_max=3)


def test_call_without_a_limit_takes_any_collection_but_no_endless_iterator(monkeypatch):
    monkeypatch.setattr(iterables, "ITERATOR_ITEMS_MAX", 3)

    assert len(list_of({1, 2, 3, 4}, what="keys")) == 4
    for given in (endless(fail_after=4), range(10**30)):
        with pytest.raises(InvalidArgument, match="pass a list"):
            list_of(given, what="keys")


@pytest.mark.parametrize(
    "value",
    [
        [None, True, 2**70, 1.5, "é\0", b"text", Plan.PAID],
        (deque([1]), range(2), bytearray(b"a")),
        OrderedDict({1: MappingProxyType({b"key": ()})}),
        nested(150),
    ],
)
def test_value_is_normalized_as_django_does(value):
    assert repr(normalize(value)) == repr(normalize_json(value))


@pytest.mark.parametrize(
    ("value", "kind"), [({1}, TypeError), ([b"\xff"], ValueError), ({(1,): 1}, TypeError)]
)
def test_unsupported_value_keeps_djangos_error(value, kind):
    with pytest.raises(kind, match=r"Unsupported|unhashable"):
        normalize(value)


@pytest.mark.parametrize(
    "make",
    [lambda: nested(900), cycle, lambda: doubled(60), lambda: range(10**30), lambda: b"x" * 10**5],
)
def test_value_without_bounds_is_rejected(make):
    with pytest.raises(InvalidArgument, match=r"nested deeper|the limit is 10000"):
        normalize(make())


@pytest.mark.parametrize("method", COMPRESSORS)
def test_decompression_stops_at_its_limit(method):
    compress = COMPRESSORS[method].compress
    assert decompress(compress(b"x" * 100), method, bytes_max=100) == b"x" * 100
    with pytest.raises(TooLarge):
        decompress(compress(b"x" * 101), method, bytes_max=100)
    with pytest.raises(ValueError, match="truncated"):
        decompress(compress(b"x" * 100)[:-3], method, bytes_max=100)


def test_decompression_allocates_no_more_than_its_limit():
    data = zlib.compress(bytes(20_000_000), 1)
    tracemalloc.start()
    try:
        with pytest.raises(TooLarge):
            decompress(data, "zlib", bytes_max=1_000)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 5_000_000
