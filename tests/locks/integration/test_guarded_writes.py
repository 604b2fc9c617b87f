"""Under a lock, each write outside a transaction is guarded, and behaves as it does without one."""

import asyncio
import secrets
from contextlib import nullcontext
from functools import partial

import psycopg
import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.db import IntegrityError, ProgrammingError, connection, transaction
from django.test.utils import CaptureQueriesContext

from coordination import CommitRefused, LockLost, distributed_atomic, lock
from tests.support.locks.guarded_rows import force, lose, rows, write
from tests.support.testing.case_transactions import as_test_case
from tests.support.threads import at_once
from tests.support.transactions.block.writes import list_databases
from tests.support.transactions.ledger import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

INSERT = "INSERT INTO auth_group (name) VALUES ('row 2')"


def execute(sql, params=None):
    with connection.cursor() as cursor:
        cursor.execute(sql, params)
        return cursor.fetchall() if cursor.description else cursor.rowcount


def insert_many():
    with connection.cursor() as cursor:
        cursor.executemany("INSERT INTO auth_group (name) VALUES (%s)", [["row 2"], ["row 3"]])


def execute_prepared():
    name = f"prepared_{secrets.token_hex(4)}"
    connection.connection.execute(f"PREPARE {name} AS {INSERT}")
    execute(f"EXECUTE {name}")


async def create_async():
    await Group.objects.acreate(name="row 2")


WRITES = {
    "create": lambda: write("row 2"),
    "save": lambda: Group(pk=Group.objects.get().pk, name="row 2").save(),
    "update": lambda: Group.objects.update(name="row 2"),
    "async": async_to_sync(create_async),
    "many": insert_many,
    "delete": lambda: execute("/* SELECT */ delete from public.auth_group"),
    "with": lambda: execute(f"WITH new AS ({INSERT} RETURNING id) SELECT * FROM new"),
    "second": lambda: execute(f"SELECT 1; {INSERT}"),
    "truncate": lambda: execute("TRUNCATE auth_group CASCADE"),
    "prepared": execute_prepared,
    "explain": lambda: execute(f"EXPLAIN ANALYZE {INSERT}"),
    "do": lambda: execute(f"DO $$ BEGIN {INSERT}; COMMIT; END $$"),
    "bytes": lambda: execute(INSERT.encode()),
    "template": lambda: execute(t"INSERT INTO {'auth_group':i} (name) VALUES ({'row 2'})"),
    "composed": lambda: execute(psycopg.sql.SQL(INSERT)),
    "merge": lambda: execute(
        "MERGE INTO auth_group USING (SELECT) AS x ON true "
        "WHEN MATCHED THEN UPDATE SET name = 'row 2'"
    ),
}


@pytest.fixture
def made():
    return partial(lock, f"test:{secrets.token_hex(6)}", using="database")


@pytest.mark.guarantee(name="guarded-commit")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("form", WRITES)
def test_write_is_refused_although_the_holder_has_not_noticed_the_loss(made, form):
    write("row 1")
    with pytest.raises(CommitRefused), made() as grant:
        force(grant)
        WRITES[form]()
    assert rows() == ["row 1"]

    with made():
        WRITES[form]()
    assert rows() != ["row 1"]


@pytest.mark.parametrize("setup", ["pool", "listed", "serializable"])
def test_write_is_guarded_exactly_in_each_setup(made, request, settings, monkeypatch, setup):
    if setup == "pool":
        request.getfixturevalue("pool")
    elif setup == "listed":
        list_databases(settings, *ALIASES)
    else:
        connection.ensure_connection()
        level = psycopg.IsolationLevel.SERIALIZABLE
        monkeypatch.setattr(connection.connection, "isolation_level", level)
    before = connection.connection and connection.connection.isolation_level

    with pytest.raises(CommitRefused), made() as grant:
        write("row 1")
        force(grant)
        write("row 2")

    assert rows() == ["row 1"]
    assert connection.connection.isolation_level == before


def test_each_write_commits_on_its_own(made):
    with made():
        write("row 1")
        with pytest.raises(IntegrityError):
            write("row 1")
        assert connection.get_autocommit()
        assert at_once(rows) == [["row 1"]]
        assert execute(f"{INSERT} RETURNING name") == [("row 2",)]
        assert execute("DELETE FROM auth_group") == 2


def test_failed_write_still_has_django_check_the_connection(made):
    with made(), pytest.raises(ProgrammingError):
        execute("DELETE FROM missing")

    assert connection.errors_occurred


def test_query_log_is_the_same_as_without_a_lock(made):
    with made(), CaptureQueriesContext(connection) as queries:
        write()

    assert [query["sql"].split()[0] for query in queries] == ["INSERT"]


@pytest.mark.parametrize("options", [{}, {"guard_commits": False}])
def test_reads_and_opted_out_writes_get_no_transaction(made, options):
    is_alone = "transaction_timestamp() = statement_timestamp()"
    with made(**options):
        assert execute(f"SELECT {is_alone} -- UPDATE auth_group") == [(True,)]
        assert execute(f"{INSERT} RETURNING {is_alone}") == [(bool(options),)]
    assert execute(f"DELETE FROM auth_group RETURNING {is_alone}") == [(True,)]


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TEMP TABLE made ()",
        "SELECT 1 INTO TEMP made",
        "VACUUM auth_group",  # which cannot run in a transaction
    ],
)
def test_any_other_statement_that_is_not_a_read_is_refused(made, sql):
    with pytest.raises(CommitRefused), made() as grant:
        force(grant)
        assert execute("SELECT 1") == [(1,)]
        execute(sql)

    with made():
        execute(sql)
    connection.close()


class Money:
    """A value that only one connection can render."""


class MoneyDumper(psycopg.adapt.Dumper):
    def dump(self, obj):
        return b"row 2"


@pytest.mark.parametrize("around", ["lock", "atomic", "distributed_atomic"])
@pytest.mark.parametrize("kind", ["template", "composed"])
def test_each_kind_of_query_works(made, around, kind):
    def query(start, value):
        if kind == "template":
            return t"{psycopg.sql.SQL(start):q} {value}"
        return psycopg.sql.SQL(f"{start} {{}}").format(value)

    connection.ensure_connection()
    connection.connection.adapters.register_dumper(Money, MoneyDumper)
    block = {
        "lock": nullcontext,
        "atomic": transaction.atomic,
        "distributed_atomic": partial(distributed_atomic, "default", "bank_a"),
    }[around]
    with made(), block():
        execute(query("INSERT INTO auth_group (name) SELECT", Money()))
        assert execute(query("SELECT count(*) FROM auth_group WHERE name =", Money())) == [(1,)]
    connection.close()

    assert rows() == ["row 2"]


def copy_row():
    with connection.cursor() as cursor, cursor.copy("COPY auth_group (name) FROM STDIN") as copy:
        copy.write_row(["row 2"])


def write_in_pipeline():
    with connection.connection.pipeline():
        execute(INSERT)


def write_after_own_begin():
    execute("BEGIN")
    try:
        execute(INSERT)
        assert at_once(rows) == [[]]
    finally:
        execute("COMMIT")


@pytest.mark.parametrize(
    "work",
    [
        copy_row,
        write_in_pipeline,
        write_after_own_begin,
        lambda: execute(f"BEGIN; {INSERT}; COMMIT"),
    ],
)
def test_write_that_takes_no_transaction_is_checked_in_the_process(made, work):
    connection.ensure_connection()
    with pytest.raises(CommitRefused), made() as grant:
        lose(grant)
        work()
    assert rows() == []

    with made():
        work()
    assert rows() == ["row 2"]


def test_lock_of_another_store_is_checked_in_the_process():
    with pytest.raises(CommitRefused), lock(secrets.token_hex(6), using="redis") as grant:
        write("row 1")
        lose(grant)
        write("row 2")

    assert rows() == ["row 1"]


def test_write_in_a_test_case_is_refused_too(made):
    with as_test_case("default"), pytest.raises(CommitRefused), made() as grant:
        write("row 1")
        force(grant)
        execute(INSERT)


@pytest.mark.parametrize("listed", [(), ALIASES])
@pytest.mark.parametrize("guarded", [write, transaction.atomic(write)])
def test_hook_is_under_the_lock_that_its_transaction_keeps(made, settings, listed, guarded):
    list_databases(settings, *listed)
    with pytest.raises(LockLost, match="is committed"), transaction.atomic(), made() as grant:
        write("row 1")
        transaction.on_commit(lambda: (guarded("row 2"), force(grant), guarded("row 3")))
    assert rows() == ["row 1", "row 2"]

    with transaction.atomic():
        with made():
            pass
        transaction.on_commit(lambda: guarded("row 4" if not made().info().holders else "held"))
    assert rows() == ["row 1", "row 2", "row 4"]


@pytest.mark.parametrize("is_gathered", [True, False])
def test_task_that_a_failed_gather_leaves_running_is_refused(made, is_gathered):
    async def fail():
        raise ZeroDivisionError

    async def view():
        has_ended = asyncio.Event()

        async def late():
            await has_ended.wait()
            await create_async()

        with pytest.raises(ZeroDivisionError):
            async with made():
                task = asyncio.create_task(late())
                await (asyncio.gather(task, fail()) if is_gathered else fail())
        has_ended.set()
        await task

    with pytest.raises(CommitRefused) if is_gathered else nullcontext():
        async_to_sync(view)()

    assert rows() == ([] if is_gathered else ["row 2"])


def test_concords_own_records_are_written_after_a_loss(made):
    with pytest.raises(LockLost) as raised, made() as grant:
        lose(grant)
        assert execute("DELETE FROM concord_lock_floor WHERE false") == 0

    assert not isinstance(raised.value, CommitRefused)
