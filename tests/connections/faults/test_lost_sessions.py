"""A session whose client has gone loses its locks, but only in a transaction of Concord's."""

import socket
import threading
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial

import psycopg
import pytest
from django.db import connections, transaction

from coordination.connections.django_db import database, lost_sessions
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.connections.postgresql import pool as private_pools
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.exceptions import CoordinationError
from coordination.runtime import clock, deadlines
from tests.support.databases import ALIASES
from tests.support.transactions.ledger import execute
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

USING, LOST = "bank_a", "lost"
LOCK = "SELECT pg_advisory_xact_lock(36)"
LOCK_AND_FLOOD = f"{LOCK}, repeat('x', 1000000) FROM generate_series(1, 200)"
COUNT = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 36 AND granted = %s"
SYNC = b"S\x00\x00\x00\x04"
SILENCE_MS = 300


def sessions(*, holding):
    return execute(USING, COUNT, holding)[0][0]


def in_pipeline(using, sql):
    database.run(using, Statement(sql))


def in_private_pool(using, sql):
    PostgreSQLPool(using, store="test").rows(sql, (), deadline_ms=10_000)


def in_own_transaction(using, sql):
    with read_committed(using):
        in_pipeline(using, sql)


def in_applications_transaction(using, sql):
    with transaction.atomic(using=using):
        in_pipeline(using, sql)


WAYS = [in_pipeline, in_private_pool, in_own_transaction]


@contextmanager
def losing(run, sql, *, sync):
    """Run `sql` through a proxy that then drops its client but keeps the server's side open."""
    settings = connections.settings[USING]

    def forward(source, sink, is_cut):
        with suppress(OSError):
            while (data := source.recv(65_536)) and not is_cut.is_set():
                if sql.encode() in data:
                    is_cut.set()
                    sink.sendall(data if sync else data.removesuffix(SYNC))
                    source.shutdown(socket.SHUT_RDWR)
                    return
                sink.sendall(data)

    def serve():
        with suppress(OSError), listener:  # a second connection is refused
            client = stack.enter_context(listener.accept()[0])
            server = stack.enter_context(socket.create_connection(("127.0.0.1", settings["PORT"])))
            stack.callback(_shut_down, server)
            is_cut = threading.Event()
            for ends in ((client, server), (server, client)):
                threading.Thread(target=forward, args=(*ends, is_cut), daemon=True).start()

    with ExitStack() as stack:
        listener = socket.create_server(("127.0.0.1", 0))
        options = settings["OPTIONS"] | {"prepare_threshold": None, "sslmode": "disable"}
        address = {"HOST": "127.0.0.1", "PORT": listener.getsockname()[1], "OPTIONS": options}
        connections.settings[LOST] = settings | address
        threading.Thread(target=serve, daemon=True).start()
        try:
            with pytest.raises(CoordinationError):
                run(LOST, sql)
            yield
        finally:
            connections[LOST].close()
            private_pools.drop_all()
            del connections[LOST], connections.settings[LOST]
    until(lambda: not sessions(holding=True))


def _shut_down(server):
    with suppress(OSError):
        server.shutdown(socket.SHUT_RDWR)


def assert_ended_by(run, monkeypatch):
    until(lambda: sessions(holding=True))
    monkeypatch.setattr(lost_sessions, "SILENCE_MS", SILENCE_MS)
    until(
        lambda: run(USING, "SELECT 1") or not sessions(holding=True),
        retry_on=CoordinationError,
    )


@pytest.mark.parametrize("run", WAYS)
def test_a_session_lost_in_mid_pipeline_is_ended(run, monkeypatch):
    with losing(run, LOCK, sync=False):
        assert_ended_by(run, monkeypatch)


@pytest.mark.parametrize("run", WAYS)
def test_a_session_lost_behind_a_pooler_is_ended(pool, run, monkeypatch):
    with losing(run, LOCK, sync=False):
        assert_ended_by(run, monkeypatch)


def test_a_session_blocked_on_sending_is_ended(monkeypatch):
    with losing(in_pipeline, LOCK_AND_FLOOD, sync=True):
        assert_ended_by(in_private_pool, monkeypatch)


def test_an_idle_transaction_ends_without_another_process(monkeypatch):
    monkeypatch.setattr(lost_sessions, "SILENCE_MS", 1_000)
    with losing(in_own_transaction, LOCK, sync=True):
        until(lambda: sessions(holding=True))
        until(lambda: not sessions(holding=True))


@pytest.mark.parametrize("sync", [True, False], ids=["idle", "mid_pipeline"])
def test_the_applications_transaction_is_never_ended(sync, monkeypatch):
    def after_concords_own(using, sql):
        for run in (in_own_transaction, in_pipeline):
            run(using, "SELECT 1")
        in_applications_transaction(using, sql)

    with losing(after_concords_own, LOCK, sync=sync):
        until(lambda: sessions(holding=True))
        monkeypatch.setattr(lost_sessions, "SILENCE_MS", 0)
        in_pipeline(USING, "SELECT 1")
        pass_time(0.2)
        assert sessions(holding=True)


@pytest.mark.parametrize("run", WAYS)
def test_a_lock_wait_ends_on_the_server_once_the_client_has_given_up(run):
    with closing(psycopg.connect(**connections[USING].get_connection_params())) as holder:
        holder.execute(LOCK)
        with pytest.raises(CoordinationError):
            deadlines.run(partial(run, USING, LOCK), until=clock.monotonic() + 0.3)
        until(lambda: not sessions(holding=False))
