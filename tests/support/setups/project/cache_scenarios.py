"""`python -m tests.support.setups.project.cache_scenarios NAME`: caches in one setup; fails by
raising.
"""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import django
from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.core.cache import caches
from django.core.management import call_command
from django.db import connection, connections, transaction

SCHEMAS = ("north", "south")


def notes():
    from tests.support.setups.project.shop.models import Entry

    return dict(Entry.objects.using("default").values_list("id", "note"))


def tenants():
    from django_tenants.utils import schema_context

    from coordination.caches.balance import dead_letters
    from tests.support.setups.project.shop.models import Entry
    from tests.support.setups.project.tenants.models import Tenant

    call_command("makemigrations", "shop", "tenants", verbosity=0)
    call_command("migrate_schemas", shared=True, verbosity=0)
    cache, entries = caches["default"], caches["entries"]
    for schema in SCHEMAS:
        Tenant(schema_name=schema).save(verbosity=0)
        with schema_context(schema):
            Entry.objects.create(id=1, note=f"row of {schema}")
            entries.set("entry:2", schema)
            cache.set_many({"name": schema, "total": schema})
    entries.set("entry:3", "the public schema has no such table")
    with schema_context("dropped"):
        entries.set("entry:3", "the tenant is gone")

    with schema_context("north"), transaction.atomic():
        assert entries.get("entry:1") == "row of north"
        assert entries.flush()
        cache.delete_on_commit("total")
        connection.set_schema("south")  # the commit must still remove north's key

    assert dead_letters(entries).count() == 2
    for schema, keys in (("north", ["name"]), ("south", ["name", "total"])):
        with schema_context(schema):
            assert notes() == {1: f"row of {schema}", 2: schema}
            assert sorted(cache.keys("*")) == keys
    asyncio.run(_serve_both())


async def _serve_both():
    await asyncio.gather(*(_serve(schema) for schema in SCHEMAS))


async def _serve(schema):
    """As an ASGI request, whose sync middleware selects the tenant."""
    async with ThreadSensitiveContext():
        await sync_to_async(lambda: connection.set_schema(schema))()
        assert await caches["entries"].aget("entry:1") == f"row of {schema}"
        assert await caches["default"].aget("name") == schema
        for alias in ("default", "owned"):
            assert await caches[alias].aget_or_set("report", lambda: schema) == schema
            assert await sync_to_async(caches[alias].get)("report") == schema
        await sync_to_async(connections.close_all)()


def full_pool():
    """Every pooled connection is in a transaction when the cache needs one more."""
    from tests.support.setups.project.shop.models import Entry

    call_command("migrate", run_syncdb=True, verbosity=0)
    Entry.objects.bulk_create(Entry(id=number, note=str(number)) for number in range(1, 9))
    connection.close()
    both = threading.Barrier(2)

    def request(number):
        with transaction.atomic():
            both.wait(60)
            found = caches["entries"].get(f"entry:{number}")
        connection.close()
        return found

    with ThreadPoolExecutor(2) as threads:
        assert list(threads.map(request, (1, 2))) == ["1", "2"]

    async def read_the_rest():
        return await asyncio.gather(*(caches["entries"].aget(f"entry:{n}") for n in range(3, 9)))

    assert asyncio.run(read_the_rest()) == list("345678")


def atomic_requests_on_a_replica():
    call_command("migrate", run_syncdb=True, verbosity=0)
    cache = caches["default"]
    cache.set("total", 1)

    with transaction.atomic(), transaction.atomic(using="replica"):
        cache.delete_on_commit("total")
        assert cache.get("total") == 1

    assert cache.get("total") is None


def isolation_of_a_flush():
    call_command("migrate", run_syncdb=True, verbosity=0)
    with connection.cursor() as cursor:
        cursor.execute(
            "ALTER TABLE shop_entry ADD CHECK "
            "(current_setting('transaction_isolation') = 'read committed')"
        )
    caches["entries"].set("entry:1", "flushed")

    assert caches["entries"].flush()
    assert notes() == {1: "flushed"}


if __name__ == "__main__":
    django.setup()
    globals()[sys.argv[1]]()
