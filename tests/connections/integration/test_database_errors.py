"""The errors of real databases get the same kind, whichever layer reports them."""

import os
import secrets
import sqlite3
from contextlib import closing, contextmanager

import django.db
import psycopg
import pymysql
import pytest
from django.core.signals import request_finished
from django.db import connections, transaction

from coordination import OutcomeUnknown, StoreUnavailable
from coordination.connections import read_only_sessions
from coordination.connections.database_errors import (
    DATABASE_ERRORS,
    ErrorKind,
    classify,
    is_outage,
    is_transient,
)
from coordination.connections.django_db import database, lifecycle
from coordination.connections.django_db.deadlines import (
    statement_deadline,
    translate_connection_errors,
    translate_timeouts,
)
from coordination.connections.postgresql.pool import PostgreSQLPool, drop_all
from coordination.django_tasks.database_retry import retry_during_outage
from coordination.health.doctor.database import probe
from tests.support.databases import ALIASES
from tests.support.scratch_databases import scratch_database

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

USING = "classified"
WRITE = "CREATE TEMPORARY TABLE written () ON COMMIT DROP"


def execute(sql, using=USING):
    with connections[using].cursor() as cursor:
        cursor.execute(sql)


def kinds_in_each_layer(sql, using):
    def translated():
        with translate_connection_errors(using):
            execute(sql, using)

    kinds = set()
    for call in (
        lambda: execute(sql, using),
        translated,
        lambda: database.rows(using, sql),
        lambda: PostgreSQLPool(using, store=using).rows(sql, deadline_ms=30_000),
    ):
        with pytest.raises(DATABASE_ERRORS) as caught:
            call()
        kinds.add(classify(caught.value))
        connections[using].close()
    return kinds


def raising(condition):
    return f"DO $$ BEGIN RAISE {condition}; END $$"


@pytest.fixture(scope="module")
def ascii_database(django_db_setup):
    name = f"ascii_{secrets.token_hex(4)}"
    template = "template0 ENCODING 'SQL_ASCII' LOCALE 'C'"
    with scratch_database(os.environ["DATABASE_URL"], name, template) as entry:
        yield entry


@pytest.fixture
def entry(ascii_database):
    own = {"OPTIONS": {}, "CONN_MAX_AGE": None}
    connections.settings[USING] = connections.settings["default"] | ascii_database | own
    yield connections.settings[USING]
    connections[USING].close()
    connections[USING].close_pool()
    drop_all(USING)
    del connections[USING], connections.settings[USING]


@contextmanager
def read_only(entry):
    """Make the sessions that begin during the block read-only, for as long as they last."""
    alter = f"ALTER DATABASE {entry['NAME']} SET default_transaction_read_only"
    execute(f"{alter} = on", "default")
    try:
        yield
    finally:
        execute(f"{alter} = off", "default")


@pytest.fixture(params=["persistent", "pooled"])
def stale_session(request, entry):
    if request.param == "pooled":
        entry.update(CONN_MAX_AGE=0, OPTIONS={"pool": {"min_size": 1, "max_size": 1}})
    with read_only(entry):
        execute("SELECT 1")


@pytest.mark.parametrize(
    ("sql", "kind"),
    [
        ("SELECT pg_terminate_backend(pg_backend_pid())", ErrorKind.UNREACHABLE),
        (raising("disk_full"), ErrorKind.FULL),
        (raising("deadlock_detected"), ErrorKind.CONFLICT),
        ("SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(5)", ErrorKind.TIMEOUT),
        (r"""SELECT '"caf\u00e9"'::jsonb""", ErrorKind.BAD_VALUE),
        ("SELECT repeat('ab', 2000000000)", ErrorKind.BAD_VALUE),
        (raising("unique_violation"), ErrorKind.CONSTRAINT),
        ("SELECT FROM absent", ErrorKind.MISSING_SCHEMA),
        (raising("insufficient_privilege"), ErrorKind.DENIED),
        ("SELEC", ErrorKind.MISTAKE),
    ],
)
def test_postgresql_error(entry, sql, kind):
    assert kinds_in_each_layer(sql, USING) == {kind}


def test_read_only_postgresql(entry):
    with read_only(entry):
        assert kinds_in_each_layer(WRITE, USING) == {ErrorKind.READ_ONLY}


def test_doctor_reports_an_encoding_other_than_utf8(entry):
    def ids(using):
        return [message.id for message in probe(using, frozenset({"tcc"})).messages]

    assert "concord.W119" in ids(USING)
    assert "concord.W119" not in ids("default")


@pytest.mark.parametrize("limited", [statement_deadline, translate_timeouts])
def test_rejected_write_replaces_a_read_only_session(stale_session, limited):
    with pytest.raises(django.db.InternalError), limited(USING):
        execute(WRITE)
    execute(WRITE)


def test_task_result_is_saved_despite_a_read_only_session(stale_session):
    retry_during_outage(lambda: execute(WRITE), using=USING)


def test_handler_that_rolled_back_does_not_keep_a_read_only_session(stale_session, monkeypatch):
    monkeypatch.setattr(read_only_sessions, "KEEP_S", 0)
    with pytest.raises(django.db.InternalError), transaction.atomic(USING):
        execute(WRITE)
    lifecycle.reuse_connections()
    execute(WRITE)


def test_callers_transaction_keeps_a_read_only_session_until_the_request_ends(stale_session):
    with transaction.atomic(USING):
        with (
            pytest.raises(django.db.InternalError),
            transaction.atomic(USING),
            translate_timeouts(USING),
        ):
            execute(WRITE)
        execute("SELECT 1")
    request_finished.send(None)
    execute(WRITE)


@pytest.mark.parametrize(
    ("script", "kind"),
    [
        ("PRAGMA query_only = 1; INSERT INTO t VALUES (1)", ErrorKind.READ_ONLY),
        ("PRAGMA max_page_count = 2; INSERT INTO t VALUES (zeroblob(99999))", ErrorKind.FULL),
        ("SELECT zeroblob(3000000000)", ErrorKind.BAD_VALUE),
        ("INSERT INTO t VALUES (NULL)", ErrorKind.CONSTRAINT),
        ("SELECT * FROM absent", ErrorKind.MISSING_SCHEMA),
        ("SELEC", ErrorKind.MISTAKE),
    ],
)
def test_sqlite_error(script, kind):
    with closing(sqlite3.connect(":memory:")) as session, pytest.raises(sqlite3.Error) as caught:
        session.executescript(f"CREATE TABLE t (n NOT NULL); {script}")
    assert classify(caught.value) is kind


def test_mysql_errors(mariadb):
    def kind_of(sql):
        with pytest.raises(pymysql.Error) as caught:
            session.query(sql)
        return classify(caught.value)

    with mariadb.connect() as session:
        session.query(f"USE {mariadb.create_database()['NAME']}")
        session.query("CREATE TABLE t (n tinyint NOT NULL)")
        assert kind_of("INSERT INTO t VALUES (999)") is ErrorKind.BAD_VALUE
        assert kind_of("INSERT INTO t VALUES (NULL)") is ErrorKind.CONSTRAINT
        assert kind_of("SELECT absent FROM t") is ErrorKind.MISSING_SCHEMA
        assert kind_of("SELEC") is ErrorKind.MISTAKE
        session.query("SET SESSION TRANSACTION READ ONLY")
        assert kind_of("INSERT INTO t VALUES (1)") is ErrorKind.READ_ONLY
        assert kind_of("KILL CONNECTION_ID()") is ErrorKind.UNREACHABLE
        assert kind_of("SELECT 1") is ErrorKind.UNREACHABLE


def test_error_in_the_form_of_psycopg2():
    # The driver itself would trigger check W250 in every other test.
    error_class = type("InternalError", (Exception,), {"__module__": "psycopg2", "pgcode": "25006"})
    assert classify(error_class()) is ErrorKind.READ_ONLY


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (StoreUnavailable("down"), (True, True)),
        (OutcomeUnknown("silent"), (True, True)),
        (psycopg.errors.DiskFull(), (True, True)),
        (psycopg.errors.QueryCanceled(), (False, True)),
        (psycopg.errors.ProgramLimitExceeded(), (False, False)),
        (transaction.TransactionManagementError(), (False, False)),
        (ConnectionError(), (False, False)),
    ],
)
def test_outages_and_transient_errors(error, expected):
    assert (is_outage(error), is_transient(error)) == expected


def test_projects_own_exception_is_no_database_error():
    error = RuntimeError()
    error.__cause__ = psycopg.errors.DiskFull()
    assert classify(error) is None
