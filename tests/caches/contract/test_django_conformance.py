"""Details of Django's own backends on which programs rely."""

import pickle

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.db import transaction

from coordination.exceptions import InvalidArgument
from coordination.kernel import iterables
from tests.support.endless import endless
from tests.support.waiting import until


@pytest.mark.parametrize("kind", [pickle.PicklingError, TypeError, AttributeError, RecursionError])
def test_unpicklable_value_raises_pickles_error_and_ours(cache, kind):
    class Value:
        def __getstate__(self):
            raise kind("no")

    for write in (cache.set, cache.add, cache.get_or_set, async_to_sync(cache.aset)):
        with pytest.raises(kind) as raised:
            write("key", Value())
        assert isinstance(raised.value, InvalidArgument)
        assert (raised.value.code, raised.value.name) == ("invalid_argument", "key")
        assert pickle.loads(pickle.dumps(raised.value)).name == "key"  # noqa: S301


def test_get_many_keeps_the_order_of_local_and_remote_keys(make):
    cache = make(options={"MAX_STALENESS": 30})
    make(options={"MAX_STALENESS": 0}).set_many({"a": 1, "c": 3})
    cache.set("b", 2)
    until(lambda: cache.get("b") and cache.tiers.local_copy(cache.name_of("b")))

    assert list(cache.get_many(["c", "absent", "b", "a"])) == ["c", "b", "a"]


def test_deleting_no_keys_returns_none(cache):
    assert cache.delete_many([]) is None


@pytest.mark.parametrize("backend", ["WriteNotifyCache"])
@pytest.mark.django_db(transaction=True)  # a TestCase would lend its connection to the cache
@transaction.atomic
def test_async_write_evaluates_a_queryset_in_the_callers_transaction(cache):
    group = Group.objects.create(name="uncommitted")
    rows = Group.objects.filter(name="uncommitted").all

    async_to_sync(cache.aset)("set", rows())
    async_to_sync(cache.aadd)("add", [rows()])
    async_to_sync(cache.aset_many)({"many": {"rows": rows()}})
    computed = async_to_sync(cache.aget_or_set)("computed", rows)

    for cached in (cache.get("set"), cache.get("add")[0], cache.get("many")["rows"], computed):
        assert list(cached) == [group]


def test_endless_keys_are_rejected(cache, monkeypatch):
    monkeypatch.setattr(iterables, "ITERATOR_ITEMS_MAX", 10)
    for call in (cache.get_many, cache.delete_many, async_to_sync(cache.aget_many)):
        with pytest.raises(InvalidArgument, match="at most 10 items"):
            call(endless(fail_after=11))
