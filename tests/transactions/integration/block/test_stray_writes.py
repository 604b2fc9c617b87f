"""A write inside a distributed transaction joins it, or raises before it is made."""

import asyncio
import secrets
from contextlib import contextmanager, suppress
from contextvars import copy_context
from functools import partial

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.auth.models import Group
from django.core.cache import caches
from django.core.management import call_command
from django.db import connections
from django.db.transaction import TransactionManagementError, atomic, on_commit
from django.test.utils import CaptureQueriesContext
from psycopg.sql import SQL

from coordination import (
    InvalidArgument,
    TransactionAborted,
    counter,
    distributed_atomic,
    distributed_transaction,
    lock,
    optimistic,
    participant,
    queue,
)
from coordination.django_tasks.tables import TaskRow
from tests.support.django_tasks import task_bodies
from tests.support.transactions.block.writes import (
    add,
    closing,
    four_ledgers,
    list_databases,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import amount, execute

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest="all"),
]

UPDATE = "UPDATE ledger SET amount = 5"


@contextmanager
def enlisting():
    with distributed_transaction("stray") as tx:
        tx.enlist("test.b.add", cents=1)
        yield tx


def other_block():
    return distributed_atomic("bank_b")


in_each_kind = pytest.mark.parametrize("around", [enlisting, other_block])


def rejected():
    return pytest.raises(TransactionManagementError, match=r"not part of it.*durable=True")


def stray_groups():
    return Group.objects.filter(name="stray").count()


def copy_in(cursor):
    with cursor.copy("COPY ledger FROM STDIN") as copy:
        copy.write_row((2, 5))


def copy_in_while_debugging(_):
    with CaptureQueriesContext(connections["default"]), connections["default"].cursor() as cursor:
        copy_in(cursor)


WRITES = {
    "orm": lambda _: Group.objects.create(name="stray"),
    "bulk": lambda _: Group.objects.bulk_create([Group(name="stray")]),
    "raw": lambda cursor: cursor.execute(f"{UPDATE} WHERE 'concord_lock' > ''"),
    "bytes": lambda cursor: cursor.execute(UPDATE.encode()),
    "composed": lambda cursor: cursor.execute(SQL(UPDATE)),
    "many": lambda cursor: cursor.executemany("UPDATE ledger SET amount = %s", [[5], [6]]),
    "cte": lambda cursor: cursor.execute(f"WITH x AS ({UPDATE} RETURNING 1) SELECT * FROM x"),
    "stream": lambda cursor: list(cursor.stream(f"{UPDATE} RETURNING 1")),
    "procedure": lambda cursor: cursor.callproc("now"),
    "copy": copy_in,
    "debug_copy": copy_in_while_debugging,
    "atomic": lambda _: atomic(add)("default"),
    "hook": lambda _: on_commit(partial(add, "default")),
}


@in_each_kind
def test_write_raises_before_it_is_sent(around):
    with around(), connections["default"].cursor() as cursor:
        for write in WRITES.values():
            with rejected():
                write(cursor)

    assert execute("default", "SELECT amount FROM ledger") == [(100,)]
    assert not stray_groups()
    add("default")  # the watch has ended


def test_sqlite_script_raises():
    with enlisting(), rejected(), connections[LITE].cursor() as cursor:
        cursor.executescript(UPDATE)

    assert visible(LITE) == [100]


@in_each_kind
def test_reads_locks_and_database_caches_work(around, settings):
    backend = "django.core.cache.backends.db.DatabaseCache"
    settings.CACHES = settings.CACHES | {"rows": {"BACKEND": backend, "LOCATION": "ledge"}}
    call_command("createcachetable", "ledge")
    try:
        with around(), lock("test:stray", using="database"):
            caches["rows"].set("key", 1)
            assert caches["rows"].get("key") == 1
            with atomic(), connections["default"].cursor() as cursor:
                cursor.execute("SELECT amount FROM ledger FOR UPDATE")
                with cursor.copy("COPY ledger TO STDOUT") as copy:
                    assert len(list(copy.rows())) == 1
            with rejected():  # although the table's name contains the cache's
                add("default")
    finally:
        execute("default", "DROP TABLE ledge")


@pytest.mark.parametrize(
    ("around", "durable"),
    [(enlisting, atomic), (enlisting, distributed_atomic), (other_block, atomic)],
)
def test_durable_block_keeps_only_its_own_writes(around, durable):
    with suppress(KeyError), around():
        with durable("default", durable=True):
            atomic(add)("default")
            on_commit(partial(add, "default"))
            with rejected():
                add("bank_a")
        with rejected():
            add("default")
        raise KeyError

    assert visible("default", "bank_a") == [102, 100]


@in_each_kind
def test_durable_block_spans_the_listed_databases(around, settings):
    list_databases(settings, "default", "bank_a")
    with suppress(KeyError), around():
        with rejected(), atomic():
            add("bank_a")
        with atomic(durable=True):
            add("default", "bank_a")
        raise KeyError

    assert visible("default", "bank_a") == [101, 101]


def test_durable_block_around_the_transaction_is_no_escape():
    with atomic("bank_a", durable=True), enlisting(), rejected():
        add("bank_a")


def test_inner_transaction_raises_unless_it_joins():
    with enlisting():
        with rejected(), distributed_atomic("bank_a"):
            pass
        with pytest.raises(InvalidArgument, match="cannot begin inside"), enlisting():
            pass
        inner = distributed_transaction("inner")
        inner.enlist("test.a.add", cents=1)
        with pytest.raises(InvalidArgument, match="cannot begin inside"):
            inner.submit()
    with other_block(), distributed_atomic("bank_a"):
        add("bank_a")

    assert visible("bank_a", "bank_b") == [101, 101]


@participant("test.stray.hook", using="bank_a")
def write_with_hook(ctx):
    with distributed_transaction("nested"):
        add("bank_a")
    on_commit(partial(add, "default"), using="bank_a")


@pytest.mark.parametrize("submits", [False, True])
def test_participants_and_their_hooks_write(submits):
    with distributed_transaction("stray") as tx:
        tx.enlist(write_with_hook)
        if submits:
            tx.submit()
            with rejected():
                add("default")

    assert visible("default", "bank_a") == [101, 101]


@participant("test.stray.copy", using="bank_a")
def copy_elsewhere(ctx):
    with connections["default"].cursor() as cursor:
        copy_in(cursor)


def test_copy_of_a_participant_to_another_database_votes_no():
    with pytest.raises(TransactionAborted, match="writes to 'default'"), enlisting() as tx:
        tx.enlist(copy_elsewhere)

    assert execute("default", "SELECT amount FROM ledger") == [(100,)]


def test_async_write_raises():
    async def write():
        async with distributed_transaction("stray") as tx:
            tx.enlist("test.b.add", cents=1)
            with rejected():
                await Group.objects.acreate(name="stray")
            await sync_to_async(atomic(durable=True)(add))("default")
        await sync_to_async(add)("default")

    async_to_sync(write)()

    assert (visible("default"), stray_groups()) == ([102], 0)


def test_write_on_another_threads_connection_raises():
    async def write():
        await sync_to_async(add)("default")
        with pytest.raises(TransactionManagementError, match="another connection"):
            await asyncio.to_thread(closing, partial(add, "default"))

    with distributed_atomic("default"):
        async_to_sync(write)()

    assert visible("default") == [101]


@in_each_kind
def test_copied_context_may_write_after_the_end(around):
    with around():
        later = copy_context()

    later.run(add, "default")

    assert amount("default") == 101


@in_each_kind
def test_counter_and_optimistic_value_in_the_database_raise(around):
    sold = counter("test:stray", using="database")
    change = partial(optimistic.run, lambda attempt: attempt.set(1), "test:stray", using="database")
    with around():
        for write in (sold.add, async_to_sync(sold.aadd), change):
            with rejected():
                write()
        with atomic(durable=True):
            sold.add(5)

    assert sold.get() == 5


@pytest.mark.parametrize("store", ["database", "redis"])
def test_message_raises_or_joins(store):
    emails = queue(f"test:{secrets.token_hex(6)}", using=store)
    with enlisting():
        for publish in (emails.publish, atomic(emails.publish), async_to_sync(emails.apublish)):
            with rejected():
                publish("stray")
        with atomic(durable=True):
            emails.publish("deliberate")
    with suppress(KeyError), other_block():
        emails.publish("rolled back")
        raise KeyError
    with other_block():
        emails.publish("joined")

    assert [message.body for message in emails.peek()] == ["deliberate", "joined"]


def test_task_raises_or_joins(backend):
    name = f"test:{secrets.token_hex(6)}"
    tasks = backend("database").queue(name)
    enqueue = task_bodies.add.using(queue_name=name).enqueue
    with enlisting():
        with rejected():
            enqueue()
        with atomic(durable=True):
            enqueue()
    with other_block():
        enqueue()

    assert tasks.stats().ready == TaskRow.objects.count() == 2


def test_celery_task_raises_or_joins(shop):
    with enlisting():
        with rejected():
            shop.echo.delay("stray")
        with rejected(), atomic():
            shop.echo.delay("stray")
        with atomic(durable=True):
            shop.echo.delay("deliberate")
    with suppress(KeyError), other_block():
        shop.echo.delay("rolled back")
        raise KeyError
    with other_block():
        shop.echo.delay("joined")

    shop.wait_for("deliberate", "joined")


@pytest.mark.django_db(transaction=False, databases="__all__")
class TestInTestCase:
    @pytest.fixture
    def four_ledgers(self, db):
        """Replace the fixture that commits."""

    def test_rejected_write_leaves_the_tests_transaction_usable(self):
        with rejected(), other_block():
            Group.objects.create(name="stray")
        assert not stray_groups()

        with other_block(), atomic(durable=True):
            Group.objects.create(name="stray")
        assert stray_groups()
