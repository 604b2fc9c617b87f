"""The flush after a `TransactionTestCase` test skips Concord's unused tables, and only those."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from django.apps import apps
from django.contrib.auth.models import User
from django.core.management import call_command
from django.core.management.color import no_style
from django.core.management.sql import sql_flush
from django.db import connection, transaction

from coordination import counter, lock, queue
from coordination.models import CounterRow, QueueMessage
from coordination.runtime import testmode
from tests.support.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.cases(oldest="all")]
BLOCKS_A_SESSION = """
SELECT EXISTS (SELECT FROM pg_locks
    WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)))"""


def flush():
    call_command("flush", interactive=False, reset_sequences=False, verbosity=0)


def select(expression):
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT {expression}")
        return cursor.fetchone()[0]


def test_unused_table_keeps_its_file():
    with transaction.atomic():  # Its locks keep autovacuum from analyzing the table.
        flush()
        connection.check_constraints()
        file = select("pg_relation_filenode('concord_witness')")
        with transaction.atomic():  # TRUNCATE would reuse a file of the same subtransaction.
            flush()

        assert select("pg_relation_filenode('concord_witness')") == file


def test_used_tables_are_emptied():
    User.objects.create(username="ada")
    counter("stock", using="database").add(7)
    queue("mail", using="database").publish(1)

    flush()

    assert not User.objects.exists()
    assert not CounterRow.objects.exists()
    assert not QueueMessage.objects.exists()
    assert select("count(*) FROM concord_queue_depth") == 0


def test_flush_under_a_lock_keeps_the_lock():
    User.objects.create(username="ada")

    with lock("test:reset", using="database") as grant:
        call_command("flush", interactive=False, verbosity=0)
        grant.renew()

    assert not User.objects.exists()


def test_used_table_can_be_referenced_by_an_unused_one():
    flush()
    file = select("pg_relation_filenode('concord_transaction')")
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE concord_transaction")

    flush()

    assert select("pg_relation_filenode('concord_transaction')") != file


def test_row_that_an_open_transaction_writes_during_the_flush_is_removed():
    counter("stock", using="database").add(7)
    table = CounterRow._meta.db_table
    row = select(f"stored::text FROM {table} stored")
    flush()
    parameters = connection.get_connection_params()

    def write_once_the_flush_waits(writer):
        with writer:
            until(lambda: writer.execute(BLOCKS_A_SESSION).fetchone()[0])
            writer.execute(f"INSERT INTO {table} SELECT (%s::{table}).*", [row])

    with ThreadPoolExecutor() as pool:
        writer = psycopg.connect(**parameters)
        writer.execute(f"SELECT FROM {table}")
        written = pool.submit(write_once_the_flush_waits, writer)
        flush()
        written.result()

    assert not CounterRow.objects.exists()


@pytest.mark.parametrize(
    ("in_tests", "reset_sequences", "allow_cascade"),
    [(False, False, False), (True, True, False), (True, False, True)],
)
def test_other_flushes_keep_djangos_statement(
    monkeypatch, in_tests, reset_sequences, allow_cascade
):
    with monkeypatch.context() as patch:
        patch.setattr(testmode, "active", lambda: in_tests)
        (statement,) = sql_flush(no_style(), connection, reset_sequences, allow_cascade)

    assert statement.startswith("TRUNCATE")
    assert "concord_witness" in statement


def test_no_model_references_a_projects_table():
    """PostgreSQL could not truncate that table without Concord's."""
    for model in apps.get_app_config("coordination").get_models():
        for field in model._meta.fields:
            assert not field.is_relation or field.related_model._meta.app_label == "coordination"
