"""Concord works behind a transaction pooler such as PgBouncer."""

import logging
from collections.abc import Iterator
from contextlib import closing

import pytest
from django.db import connections

from coordination import (
    counter,
    distributed_atomic,
    distributed_transaction,
    lock,
    optimistic,
    queue,
)
from coordination.connections.postgresql import listener as connection_listener
from coordination.exceptions import OutcomeUnknown
from coordination.health.doctor import database as database_probe
from coordination.runtime.wakeup import WakeupRegistry
from coordination.versions.client.attempt import Attempt
from dashboard.database import query_timeout
from tests.support.databases import ALIASES
from tests.support.transactions import ledger
from tests.support.transactions.ledger import execute
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("pool"),
]


@pytest.fixture(autouse=True)
def _ledgers(pool: None) -> Iterator[None]:
    with ledger.ledgers():
        yield


def test_everything_works_through_a_pool() -> None:
    emails = queue("pooled", using="database")
    with lock("pooled", using="database"), distributed_transaction("move") as tx:
        tx.enlist("test.a.add", cents=-10)
        tx.enlist("test.b.add", cents=10)
        tx.publish("pooled", "sent", using="database")
    counter("pooled", using="database").add(1)

    assert tx.result(until="applied") == "committed"
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (90, 110)
    (message,) = emails.reserve(wait=5)
    message.ack()
    assert (message.body, counter("pooled", using="database").get()) == ("sent", 1)


def test_the_doctor_sees_the_pool() -> None:
    probe = database_probe.probe("bank_a", frozenset({"xa"}))

    assert probe.detail.endswith("pooler in transaction mode")
    assert probe.messages == ()


def test_e133_the_pool_mixes_prepared_statements(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(connections["bank_a"].settings_dict["OPTIONS"], "prepare_threshold", 5)
    connections["bank_a"].close()

    (message,) = database_probe.probe("bank_a", frozenset({"xa"})).messages

    assert message.id == "concord.E133"


def test_dashboard_statement_timeout_does_not_leak_to_other_clients() -> None:
    query = "SELECT setting FROM pg_settings WHERE name = 'statement_timeout'"
    with query_timeout() as using:
        assert execute(using, query) == [("2000",)]
        # Another client of the pooler gets the same server connection.
        with closing(connections.create_connection(using)) as other, other.cursor() as cursor:
            cursor.execute(query)
            assert cursor.fetchall() == [("0",)]


def test_a_server_lost_at_the_commit_is_an_unknown_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    connection = connections["default"]
    connection.ensure_connection()
    commit = connection._commit

    def lost() -> None:
        ((pid,),) = execute("default", "SELECT pg_backend_pid()")
        execute("bank_a", "SELECT pg_terminate_backend(%s, 5000)", pid)
        commit()

    def body(attempt: Attempt) -> None:
        attempt.set("mine")
        monkeypatch.setattr(connection, "_commit", lost)

    with pytest.raises(OutcomeUnknown):
        optimistic.run(body, "pooled", using="database")


def test_listener_leaves_no_listen_behind_and_warns_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(connection_listener, "UNSUPPORTED_RETRY_S", 0.01)
    caplog.set_level(logging.DEBUG, connection_listener.logger.name)
    wakeups = WakeupRegistry()
    listener = connection_listener.subscribe("default", wakeups)
    listener.stop()

    def levels() -> list[str]:
        return [one.levelname for one in caplog.records if "PgBouncer" in one.message]

    with wakeups.register("waiter"):
        listener.start()
        until(lambda: len(levels()) >= 3)
        listener.stop()

    assert levels()[:3] == ["WARNING", "DEBUG", "DEBUG"]
    assert execute("default", "SELECT * FROM pg_listening_channels()") == []


def test_block_commits_through_a_pool() -> None:
    with distributed_atomic(*ALIASES, deadline=60):
        for using in ALIASES:
            execute(using, "UPDATE ledger SET amount = 7")

    assert [ledger.amount(using) for using in ALIASES] == [7, 7, 7]
