"""Concord on PostgreSQL connections that the project configures: setup, isolation, replicas."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace

import psycopg
import pytest
from django.contrib import admin
from django.db import OperationalError, connection, connections, transaction
from django.db.backends.signals import connection_created
from django.test import RequestFactory

from coordination import counter, queue
from coordination.base.observer.operations import acknowledge
from coordination.caches.client import pending_deletions
from coordination.connections.django_db import atomic_blocks, database, replicas
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.exceptions import StoreUnavailable
from coordination.locks.continuations import repository as continuations
from coordination.locks.continuations.types import ContinuationState
from coordination.models import Continuation, OutboxMessage, Transaction
from coordination.queues.outbox import relay
from tests.support.databases import ALIASES
from tests.support.transactions.ledger import execute
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

WAITING = "SELECT count(*) FROM pg_locks WHERE NOT granted AND locktype = 'transactionid'"


def own_setting(name, deadline_ms=20_000):
    """Return a setting as a statement on a new connection of Concord's sees it."""
    own = PostgreSQLPool("default", store="database")
    own.drop()
    try:
        return own.rows("SELECT current_setting(%s)", [name], deadline_ms=deadline_ms)[0][0]
    finally:
        own.drop()


@contextmanager
def on_each_connection(sql):
    def receiver(**kwargs):
        with connection.cursor() as cursor:
            cursor.execute(sql)

    connection_created.connect(receiver)
    try:
        yield
    finally:
        connection_created.disconnect(receiver)


@contextmanager
def database_default(level):
    name = connection.settings_dict["NAME"]
    execute("default", f"ALTER DATABASE {name} SET default_transaction_isolation = '{level}'")
    connection.close()
    try:
        yield
    finally:
        execute("default", f"ALTER DATABASE {name} RESET default_transaction_isolation")
        connection.close()


@pytest.fixture
def serializable(transactional_db):
    with database_default("serializable"):
        yield


@contextmanager
def other_thread():
    with ThreadPoolExecutor(1) as thread:
        try:
            yield thread
        finally:
            thread.submit(connections.close_all)


# Setup of each connection


def test_receiver_of_connection_created_sets_up_concords_connections():
    with on_each_connection("SET search_path = app, public"):
        assert own_setting("search_path") == "app, public"


def test_no_idle_connection_is_kept_while_django_drops_a_test_database():
    pool = PostgreSQLPool("default", store="database")

    def backend_pid():
        return pool.rows("SELECT pg_backend_pid()", [], deadline_ms=20_000)

    with connection._nodb_cursor():
        assert backend_pid() != backend_pid()
    assert backend_pid() == backend_pid()
    pool.drop()


def test_sync_call_in_an_event_loop_can_connect():
    async def caller():
        return own_setting("application_name")

    assert asyncio.run(caller()) == "concord"


def test_receiver_cannot_make_concords_writes_less_durable():
    ((default,),) = execute("default", "SHOW synchronous_commit")

    with on_each_connection("SET synchronous_commit = off"):
        assert own_setting("synchronous_commit") == default


@pytest.mark.parametrize(
    ("default", "expected"), [("off", "on"), ("local", "local"), ("remote_apply", "remote_apply")]
)
def test_only_an_asynchronous_default_is_overridden(monkeypatch, default, expected):
    options = connections.settings["default"]["OPTIONS"]
    monkeypatch.setitem(options, "options", f"-c synchronous_commit={default}")

    assert own_setting("synchronous_commit") == expected
    with on_each_connection("SET synchronous_commit = off"):
        assert own_setting("synchronous_commit") == expected


def test_asynchronous_commit_is_overridden_for_each_statement_behind_a_pooler(pool):
    with on_each_connection("SET synchronous_commit = off"):
        assert own_setting("synchronous_commit") == "on"

    assert execute("default", "SHOW synchronous_commit") == [("off",)]


def test_slow_setup_ends_at_the_deadline():
    with on_each_connection("SELECT pg_sleep(3)"), pytest.raises(StoreUnavailable, match="nothing"):
        own_setting("search_path", deadline_ms=300)


def test_each_connection_asks_the_backend_for_its_parameters(monkeypatch):
    backend = type(connections["default"])
    original, tokens = backend.get_connection_params, iter(["first", "second"])
    monkeypatch.setattr(
        backend,
        "get_connection_params",
        lambda self: original(self) | {"application_name": next(tokens)},
    )
    own, names = PostgreSQLPool("default", store="database"), []
    for _ in range(2):
        names += own.rows("SHOW application_name", [], deadline_ms=20_000)
        own.drop()

    assert names == [("first",), ("second",)]
    with pytest.raises(StoreUnavailable, match="StopIteration while connecting"):
        own.rows("SELECT 1", [], deadline_ms=20_000)
    monkeypatch.undo()


def test_connection_class_of_djangos_pool_is_used(monkeypatch):
    class WithToken(psycopg.Connection):
        @classmethod
        def connect(cls, conninfo="", **params):
            return super().connect(conninfo, **params | {"application_name": "token"})

    with monkeypatch.context() as patch:
        patch.setitem(connection.settings_dict["OPTIONS"], "pool", {"connection_class": WithToken})

        assert own_setting("application_name") == "token"


@pytest.mark.parametrize("package", ["dj_db_conn_pool", "django_db_geventpool"])
def test_pool_of_a_third_party_backend_is_bypassed(monkeypatch, package):
    class Exhausted(type(connections["default"])):
        __module__ = f"{package}.backends.postgresql.base"

        def get_new_connection(self, conn_params):
            raise OperationalError("the pool is exhausted")

    class OfProject(Exhausted):
        def get_connection_params(self):
            return super().get_connection_params() | {"application_name": "token"}

    with transaction.atomic(), monkeypatch.context() as patch:
        patch.setitem(sys.modules, "pooled.base", SimpleNamespace(DatabaseWrapper=OfProject))
        patch.setitem(connection.settings_dict, "ENGINE", "pooled")
        patch.setitem(connection.settings_dict["OPTIONS"], "MAX_CONNS", 1)

        assert own_setting("application_name") == "token"
        with atomic_blocks.outside_transaction("default"):
            assert execute("default", "SHOW application_name") == [("token",)]


def test_connection_is_idle_when_it_returns_to_a_third_party_pool():
    statuses = []

    class Pooled(type(connections["default"])):
        __module__ = "dj_db_conn_pool.backends.postgresql.base"

        def _close(self):
            statuses.append(self.connection.pgconn.pipeline_status)
            super()._close()

    def post_and_close():
        connections["default"] = Pooled(connection.settings_dict)
        database.start("default", database.Statement("SELECT 1"))
        connection.close()

    with other_thread() as thread:
        thread.submit(post_and_close).result()

    assert statuses == [psycopg.pq.PipelineStatus.OFF]


# Isolation levels


@pytest.mark.usefixtures("serializable")
def test_own_statements_run_at_read_committed():
    assert own_setting("transaction_isolation") == "read committed"


@pytest.mark.usefixtures("serializable", "pool")
def test_isolation_level_does_not_leak_to_other_clients_of_a_pooler():
    assert own_setting("transaction_isolation") == "read committed"
    assert own_setting("default_transaction_isolation") == "serializable"
    assert execute("default", "SHOW transaction_isolation") == [("serializable",)]


@pytest.mark.usefixtures("serializable", "pool")
@pytest.mark.parametrize("prepare_threshold", [None, 5])
def test_behind_a_pooler_a_connection_survives_errors(monkeypatch, prepare_threshold):
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "prepare_threshold", prepare_threshold)
    own, sql = PostgreSQLPool("default", store="database"), "SELECT 6 / %s::int"

    with pytest.raises(StoreUnavailable, match="division by zero"):
        own.rows(sql, [0], deadline_ms=20_000)
    sent = own.begin(sql, [2])
    until(sent.advance)

    assert sent.rows() == [(3,)]
    assert own.rows(sql, [3], deadline_ms=20_000) == [(2,)]


@pytest.mark.usefixtures("serializable")
def test_serializable_transactions_that_only_publish_do_not_conflict():
    mail, together = queue("mail", using="database"), threading.Barrier(2)
    mail.publish("declares the queue")

    def publish():
        try:
            with transaction.atomic():
                for body in range(2):
                    mail.publish(body)
                    together.wait(20)
        finally:
            connection.close()

    with ThreadPoolExecutor(2) as threads:
        for each in [threads.submit(publish) for _ in range(2)]:
            each.result()

    assert mail.stats().held == 5


@pytest.mark.usefixtures("serializable")
def test_conflict_on_a_counter_is_the_error_that_retry_loops_expect():
    hits = counter("hits", using="database")
    hits.add(1)

    with other_thread() as other, transaction.atomic():
        assert hits.get() == 1
        other.submit(hits.add, 1).result()
        with pytest.raises(OperationalError) as raised:
            hits.add(1)

    assert isinstance(raised.value, StoreUnavailable)
    assert raised.value.__cause__.sqlstate == "40001"


def test_outbox_row_with_the_same_op_id_that_the_snapshot_misses():
    mail = queue("same-op", using="redis")

    def publish_without_relay():
        with transaction.atomic():
            mail.publish("once", op_id="order-1")
            connection.run_on_commit.clear()

    with database_default("repeatable read"), other_thread() as other, transaction.atomic():
        execute("default", "SELECT 1")
        other.submit(publish_without_relay).result()
        publish_without_relay()

    assert OutboxMessage.objects.count() == 1


@pytest.mark.usefixtures("serializable")
def test_losing_a_race_for_a_continuation_is_no_error():
    row = Continuation.objects.create(id="c", store="redis", signature={}, ttl_ms=1_000)
    stale = Continuation.objects.get()

    with other_thread() as other:
        with transaction.atomic():
            assert continuations.transition(row, ContinuationState.GRANTED)
            loser = other.submit(continuations.transition, stale, ContinuationState.TIMED_OUT)
            until(lambda: execute("bank_a", WAITING) != [(0,)] or loser.done())

        assert loser.result() is False


# Read replicas


class ReplicaFirst:
    def db_for_read(self, model, **hints):
        return "bank_a"

    db_for_write = db_for_read


def test_admin_and_operators_use_the_coordinators_database(settings):
    settings.DATABASE_ROUTERS = [ReplicaFirst()]

    found = admin.site.get_model_admin(Transaction).get_queryset(RequestFactory().get("/"))

    assert found.db == "default"
    assert acknowledge([1], actor="ada", reason="checked with the bank") == 0


def test_sweeper_leaves_the_outbox_of_a_replica_alone(monkeypatch, caplog):
    with transaction.atomic("bank_a"):
        queue("replicated", using="redis").publish("sent by the primary")
        connections["bank_a"].run_on_commit.clear()
    connections["bank_a"].close()

    with monkeypatch.context() as patch:
        options = connections["bank_a"].settings_dict["OPTIONS"]
        patch.setitem(options, "options", "-c default_transaction_read_only=on")
        patch.setattr(replicas, "_replica_until", {})

        assert relay.relay_all() + pending_deletions.sweep_all() == 0

    assert not [each for each in caplog.records if each.threadName == "MainThread"]


def test_own_orm_transactions_commit_durably():
    execute("default", "SET synchronous_commit = off")
    try:
        with read_committed("default"):
            assert execute("default", "SHOW synchronous_commit") == [("on",)]
        assert execute("default", "SHOW synchronous_commit") == [("off",)]
    finally:
        connection.close()
