"""No value crosses from one Redis database, tenant or alias to another."""

import asyncio
import threading
from contextvars import ContextVar
from uuid import uuid4

import pytest
from asgiref.sync import sync_to_async
from django.core.checks import run_checks
from django.utils.functional import lazy

from coordination.caches import WriteBackCache, WriteMigrateCache
from coordination.caches.observe.audited_caches import audited_caches
from coordination.exceptions import InvalidArgument
from coordination.runtime import clock
from tests.support.caches.backends import entry, is_copied, location
from tests.support.waiting import until

tenant = ContextVar("tenant", default="public")
request = threading.local()


def other_database():
    return f"{location().rsplit('/', 1)[0]}/7"


def tenant_key(key, prefix, version):
    return f"{tenant.get()}:{prefix}:{version}:{key}"


def thread_local_key(key, prefix, version):
    return f"{getattr(request, 'tenant', 'public')}:{prefix}:{version}:{key}"


def wait_for_probe(cache):
    """Wait until the cache has handled every notification that was published before now."""
    now = clock.monotonic()
    until(lambda: cache.tiers.listener.request_probe() or cache.tiers.near.fresh_at > now)


def test_write_in_another_database_does_not_touch_the_local_copy(make):
    production, staging = make(), make(at=other_database())
    production.set("price", "production")
    until(lambda: is_copied(production, "price"))
    wait_for_probe(production)
    production.get("price")
    copy = production.tiers.near.copies[production.name_of("price")]

    staging.set("price", "staging")
    staging.clear()
    wait_for_probe(production)

    assert production.tiers.near.copies.get(production.name_of("price")) is copy
    assert production.get("price") == "production"


@pytest.mark.guarantee(name="bounded-staleness")
def test_processes_on_the_old_and_the_new_channel_keep_the_staleness_bound(make):
    old, new = make(options={"LEASE": 11}), make()
    old.tiers.values.channel = f"{old.tiers.values.prefix}changes"

    for writer, reader in ((old, new), (new, old)):
        writer.set("key", "before")
        until(lambda reader=reader: is_copied(reader, "key") and reader.get("key") == "before")
        writer.set("key", "after")
        stale_until = clock.monotonic() + reader.tiers.max_staleness_s
        while (sent_at := clock.monotonic()) and reader.get("key") != "after":
            assert sent_at <= stale_until


@pytest.mark.parametrize("backend", ["WriteMigrateCache"])
def test_node_is_not_drained_from_another_database(make):
    production, staging = make(), make(at=other_database())
    until(lambda: production.set("key", 1) or production.owner("key") == production.node)

    staging.drain(production.node)
    wait_for_probe(production)

    assert isinstance(production, WriteMigrateCache)
    assert not production.tiers.ownership.is_drained


def test_caches_that_differ_only_in_the_db_option_are_both_audited(settings):
    server = location().rsplit("/", 1)[0]
    settings.CACHES = {
        alias: entry("WriteNotifyCache") | {"LOCATION": f"{server}?db={number}"}
        for alias, number in (("default", 2), ("staging", 7))
    }

    assert [each.alias for each in audited_caches()] == ["default", "staging"]


def by_key_function(make):
    return make(KEY_FUNCTION=tenant_key), tenant.set


def by_make_key(make):
    plain = make()
    plain.set("invoices", "no tenant's")

    class PerTenant(type(plain)):
        def make_key(self, key, version=None):
            return super().make_key(f"{tenant.get()}:{key}", version)

    options = dict(plain.tiers.options.raw)
    return PerTenant(location(), {"KEY_PREFIX": plain.key_prefix, "OPTIONS": options}), tenant.set


def by_assigned_prefix(make):
    cache = make()
    return cache, lambda name: setattr(cache, "key_prefix", name)


def by_lazy_version(make):
    return make(VERSION=lazy(tenant.get, str)()), tenant.set


@pytest.mark.parametrize(
    "tenancy", [by_key_function, by_make_key, by_assigned_prefix, by_lazy_version]
)
def test_tenants_do_not_see_each_others_values(make, tenancy):
    cache, select = tenancy(make)

    for name in ("north", "south"):
        select(name)
        assert cache.get("invoices") is None
        cache.set("invoices", name)
        until(lambda: is_copied(cache, "invoices"))
        assert cache.get_or_set("report", lambda name=name: name) == name
    cache.delete("invoices")

    select("north")
    assert cache.get_many(["invoices", "report"]) == {"invoices": "north", "report": "north"}


@pytest.mark.parametrize("default", [("public",), ()], ids=["default-tenant", "no-default"])
def test_backends_with_a_lazy_prefix_agree_whichever_tenant_created_them(make, default):
    current, unique = ContextVar("current"), uuid4().hex
    prefix = lazy(lambda: f"{current.get(*default)}-{unique}", str)()
    current.set("north")
    first = make(KEY_PREFIX=prefix)
    first.set("invoices", "old")
    current.set("south")
    second = make(KEY_PREFIX=prefix)
    assert second.get("invoices") is None

    current.set("north")
    second.set("invoices", "new")

    assert first.get("invoices") == "new"


def test_lazy_prefix_that_never_changes_names_the_same_cache_as_its_text(make):
    plain = make()
    plain.set("key", 1)

    assert make(KEY_PREFIX=lazy(lambda: plain.key_prefix, str)()).get("key") == 1


async def test_concurrent_tasks_keep_their_tenants(make):
    cache = make(KEY_FUNCTION=tenant_key)

    async def work(name):
        tenant.set(name)
        await cache.aset("invoices", name)
        return await cache.aget("invoices"), await cache.aget_or_set("report", lambda: name)

    assert await asyncio.gather(work("north"), work("south")) == [("north",) * 2, ("south",) * 2]


async def test_async_calls_use_the_tenant_that_sync_middleware_selected(make):
    cache = make(KEY_FUNCTION=thread_local_key)
    select = sync_to_async(lambda name: setattr(request, "tenant", name))
    cache.set("invoices", "public")

    for name in ("north", "south"):
        await select(name)
        assert await cache.aget("invoices") is None
        await cache.aset_many({"invoices": name, "count": 1})
        assert await cache.aincr("count") == 2
        assert await cache.aget_or_set("report", lambda name=name: name) == name
        assert await sync_to_async(cache.get_many)(["invoices", "report"]) == {
            "invoices": name,
            "report": name,
        }


class Recording:
    stored: dict = {}

    def store(self, batch):
        self.stored.update(batch)

    def delete(self, batch):
        raise AssertionError(batch)


@pytest.mark.parametrize("backend", ["WriteBackCache"])
def test_source_gets_the_tenant_that_make_key_put_in_place_of_the_version(make, transactional_db):
    class PerTenant(WriteBackCache):
        def make_key(self, key, version=None):
            return super().make_key(key, tenant.get())

    prefix, options = make().key_prefix, {"SOURCE": Recording, "DURABILITY": "memory"}
    cache = PerTenant(location(), {"KEY_PREFIX": prefix, "OPTIONS": options})
    for name in ("north", "south"):
        tenant.set(name)
        cache.set("total", name)

    assert cache.flush()
    cache.tiers.close()
    assert Recording.stored == {f"{prefix}:{name}:total": name for name in ("north", "south")}


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (lambda: entry("WriteBackCache", SOURCE=Recording), ["concord.E055"]),
        (lambda: entry("WriteBackCache") | {"KEY_FUNCTION": tenant_key}, ["concord.E055"]),
        (lambda: entry("WriteNotifyCache"), ["concord.W054"]),
        (lambda: entry("WriteBackCache", LEASE=3), []),
    ],
)
def test_aliases_that_share_a_journal_must_agree(settings, other, expected):
    settings.CACHES = {"default": entry("WriteBackCache"), "other": other()}

    found = run_checks(tags=["concord"], databases=[])

    assert [each.id for each in found if "CACHES" in each.msg] == expected


class TooDeep:
    """Stands in for a nested list, whose limit depends on the stack's size."""

    def __str__(self):
        return str(self)


@pytest.mark.parametrize("key", ["a\ud800", TooDeep(), 10**5000], ids=["text", "deep", "int"])
def test_key_that_cannot_be_encoded_as_text_is_rejected(cache, key):
    for call in (cache.get, cache.delete, lambda key: cache.set("key", 1, version=key)):
        with pytest.raises(InvalidArgument, match="cannot be written as UTF-8 text"):
            call(key)


@pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")
def test_key_with_nul_works_except_where_the_database_stores_it(cache):
    cache.set("a\0b", 1)

    assert cache.get("a\0b") == 1
    with pytest.raises(InvalidArgument, match="NUL"):
        cache.delete_on_commit("a\0b")


@pytest.mark.parametrize("delta", [float("nan"), float("inf"), "one", None])
def test_incr_rejects_a_delta_that_is_not_a_finite_number(cache, delta):
    cache.set("count", 1)

    with pytest.raises(InvalidArgument, match="delta must be a finite number"):
        cache.incr("count", delta)
    assert cache.get("count") == 1
