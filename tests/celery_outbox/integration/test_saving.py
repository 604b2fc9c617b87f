"""What a caller's rows contain, and which statements save them."""

from contextlib import contextmanager, suppress

import psycopg
import pytest
from django.db import DatabaseError, connection, transaction
from psycopg import sql

from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox.sending import row_buffer
from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections.celery import addresses as celery_addresses
from tests.support.celery_outbox.in_process import states, sweep, write
from tests.support.contexts.rollbacks import SAVEPOINTS, PlannedRollback
from tests.support.transactions.ledger import execute

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


@contextmanager
def savepoint_in_sql(run, undo="ROLLBACK TO own"):
    run("SAVEPOINT own")
    yield
    run(undo)


@contextmanager
def psycopgs_transaction():
    with connection.connection.transaction():
        yield
        raise psycopg.Rollback


@contextmanager
def failed_savepoint():
    with suppress(DatabaseError), transaction.atomic():
        yield
        execute("default", "SELECT 1 / 0")


def through_django(statement):
    execute("default", statement)


UNDOINGS = SAVEPOINTS | {
    "error": failed_savepoint,
    "sql": lambda: savepoint_in_sql(through_django),
    "script": lambda: savepoint_in_sql(through_django, "SELECT 1; /* undo */ rollback to own"),
    "driver": lambda: savepoint_in_sql(lambda text: connection.connection.execute(sql.SQL(text))),
    "psycopg": psycopgs_transaction,
}


def send(shop, name):
    for _ in range(3):
        shop.echo.delay(name)


def test_every_row_names_its_broker(shop, as_in_production):
    shop.echo.delay("outside")
    with transaction.atomic():
        for number in range(3):
            shop.echo.delay(number)

    brokers = CeleryMessage.objects.values_list("broker", flat=True)
    assert list(brokers) == [celery_addresses.of_app(shop.app)] * 4


def test_no_column_has_a_second_index_for_like():
    indexes = "SELECT indexname FROM pg_indexes WHERE tablename = 'concord_celery_message'"

    assert [name for (name,) in execute("default", indexes) if name.endswith("_like")] == []


@pytest.mark.parametrize(("limit", "value"), [("ROWS_MAX", 3), ("BYTES_MAX", 2500)])
def test_later_rows_are_inserted_together_and_in_order(shop, monkeypatch, limit, value):
    monkeypatch.setattr(row_buffer, limit, value)
    counts, ids = [], []

    with transaction.atomic():
        for _ in range(9):
            ids.append(shop.echo.delay("x" * 1000).id)
            write("between the calls")
            counts.append(len(states()))

    assert counts == [1, 1, 1, 4, 4, 4, 7, 7, 7]
    by_time = dict(CeleryMessage.objects.values_list("created_us", "task_id"))
    assert [by_time[created_us] for created_us in sorted(by_time)] == ids
    assert shop.run() == "x" * 1000


def test_plain_commit_and_rollback_read_no_row(shop, monkeypatch):
    statements, original = [], PortableSql.rows

    def rows(self, text, **params):
        if "FROM concord_celery_message" in text and "{among}" in text:
            statements.append(text)
        return original(self, text, **params)

    monkeypatch.setattr(PortableSql, "rows", rows)
    with suppress(PlannedRollback), transaction.atomic():
        send(shop, "undone")
        raise PlannedRollback
    with transaction.atomic():
        send(shop, "outer")
        with transaction.atomic():
            send(shop, "inner")

    shop.wait_for(*["outer"] * 3, *["inner"] * 3)
    assert statements == []


@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize("undoing", UNDOINGS)
def test_waiting_rows_follow_every_kind_of_savepoint(shop, undoing, is_first):
    before = [] if is_first else ["before"] * 3

    with transaction.atomic():
        write("the transaction has begun")
        for name in before:
            shop.echo.delay(name)
        with UNDOINGS[undoing]():
            send(shop, "undone")
        send(shop, "after")

    shop.wait_for(*before, *["after"] * 3)
    assert len(states()) == len(before) + 3


@pytest.mark.parametrize("through", ["sql", "driver"])
def test_waiting_rows_follow_a_commit_and_a_rollback_that_bypass_django(shop, through):
    with transaction.atomic():
        for name in ("commit", "rollback"):
            send(shop, name)
            if through == "sql":
                through_django(name)
            else:
                getattr(connection.connection, name)()

    shop.wait_for(*["commit"] * 3)
    assert len(states()) == 3


def test_rows_are_saved_before_the_transaction_becomes_read_only(shop):
    with transaction.atomic():
        send(shop, "saved")
        through_django("SET TRANSACTION READ ONLY")
        shop.echo.delay("at once")

    shop.wait_for("at once", *["saved"] * 3)


def test_failed_insert_of_waiting_rows_fails_the_commit(shop):
    with pytest.raises(DatabaseError), transaction.atomic():
        through_django("ALTER TABLE concord_celery_message ADD CHECK (task <> 'shop.bad')")
        shop.echo.delay("first")
        shop.app.send_task("shop.bad", ["bad"])
    sweep()

    assert (shop.waiting(), states()) == ([], [])
