"""Every wait for a store ends at the deadline of the current call."""

import signal
import socket
from contextlib import contextmanager

import pytest
from django.db import OperationalError, connections, transaction

from coordination import counter, registry
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.deadlines import custom_deadline, translate_timeouts
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, deadlines
from tests.support.databases import ALIASES
from tests.support.deadlines import SHORT_S, within
from tests.support.waiting import pass_time

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

USING = "bank_a"


def in_pipeline(sql):
    return database.run(USING, Statement(sql))[0].rows[0][0]


def in_private_pool(sql):
    return PostgreSQLPool(USING, store="test").rows(sql, (), deadline_ms=10_000)[0][0]


def in_orm(sql):
    with translate_timeouts(USING), connections[USING].cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0]


def in_participant(sql):
    with custom_deadline(connections[USING], 10):
        return in_orm(sql)


every_way = pytest.mark.parametrize("run", [in_pipeline, in_private_pool, in_orm, in_participant])


def by(seconds, run, sql):
    return deadlines.run(lambda: run(sql), until=clock.monotonic() + seconds)


@contextmanager
def configured(**settings):
    connection = connections[USING]
    connection.close()
    with pytest.MonkeyPatch.context() as patch:
        for key, value in settings.items():
            patch.setitem(connection.settings_dict, key, value)
        try:
            yield connection
        finally:
            connection.close()
            connection.close_pool()


@pytest.mark.cases(ci=2)
@pytest.mark.alone
@every_way
def test_a_statement_ends_at_the_deadline(run):
    with within(SHORT_S), pytest.raises(OutcomeUnknown):
        by(SHORT_S, run, "SELECT pg_sleep(2)")


@pytest.mark.guarantee(name="deadlines-and-cancellation")
@pytest.mark.cases(quick="all")
@every_way
def test_the_calls_deadline_overrides_a_statements_longer_one(run):
    slow = "SELECT pg_sleep(8)"  # succeeds within the statement's own ten seconds
    run("SELECT 1")
    try:
        with pytest.raises((OutcomeUnknown, StoreUnavailable)):
            by(SHORT_S, run, slow)
    finally:
        in_orm(
            "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity "
            f"WHERE datname = current_database() AND query = '{slow}'"
        )


@pytest.mark.guarantee(name="deadlines-and-cancellation")
def test_the_calls_deadline_overrides_a_redis_commands_longer_one():
    def pop(key):
        return registry.redis_store("redis").call("BLPOP", key, 8, deadline_ms=10_000)

    with pytest.raises((OutcomeUnknown, StoreUnavailable)):
        by(SHORT_S, pop, "test:empty")


def test_the_calls_deadline_applies_to_zookeeper(zookeeper_store):
    def read(name):
        return counter(name, using=zookeeper_store).get()

    with pytest.raises(StoreUnavailable):
        by(0, read, "test:unwritten")


@pytest.mark.cases(ci=3)
@pytest.mark.alone
@every_way
@pytest.mark.parametrize("options", [{}, {"pool": True}], ids=["direct", "pooled"])
def test_connecting_ends_at_the_deadline(run, options):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        port = silent.getsockname()[1]
        with configured(HOST="127.0.0.1", PORT=port, CONN_MAX_AGE=0, OPTIONS=options):
            with within(SHORT_S), pytest.raises(StoreUnavailable):
                by(SHORT_S, run, "SELECT 1")
            silent.close()  # or closing the pool would wait for its attempts


@pytest.mark.guarantee(name="idempotency")
@pytest.mark.cases(quick="all")
@every_way
def test_nothing_is_sent_after_the_deadline(run):
    with pytest.raises(CoordinationError) as refused:
        by(0, run, "SELECT 1")
    assert refused.value.applied is False


@pytest.mark.cases(ci=2)
@pytest.mark.alone
@every_way
def test_a_stalled_caller_gets_the_reply_that_has_arrived(run):
    previous = signal.signal(signal.SIGALRM, lambda *_: pass_time(0.7))
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.2)
        assert len(by(0.6, run, "SELECT repeat('x', 50000), pg_sleep(0.3)")) == 50_000
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)


def test_a_participants_statement_is_cancelled_on_the_server():
    pid = in_orm("SELECT pg_backend_pid()")
    limit = custom_deadline(connections[USING], 60, until=clock.monotonic())
    failure = pytest.raises(OperationalError, match=r"canceling statement|no answer")
    with failure, limit, transaction.atomic(using=USING):
        in_orm("SELECT pg_sleep(30)")
    if in_orm("SELECT pg_backend_pid()") != pid:  # psycopg's oldest wheels only disconnect
        in_orm(f"SELECT pg_terminate_backend({pid})")


def test_a_reset_connection_raises_concords_error_and_djangos():
    with pytest.raises(OutcomeUnknown) as lost:
        in_orm("SELECT pg_terminate_backend(pg_backend_pid())")

    assert isinstance(lost.value, OperationalError)
    assert in_orm("SELECT 1") == 1
