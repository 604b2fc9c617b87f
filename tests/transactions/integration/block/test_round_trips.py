"""A shared commit takes a fixed number of round trips, and leaves no reply unread."""

import math
import secrets

import pytest
from django.db import connections, transaction
from psycopg.pq import TransactionStatus

from coordination import distributed_atomic, queue
from coordination.connections.django_db import pipeline
from coordination.connections.django_db.pending_query import PendingQuery
from coordination.transactions.deciding import pruning
from tests.support.transactions.block.writes import add, assert_audited, four_ledgers

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest="all"),
]

BOTH = ("default", "bank_a")


@pytest.fixture
def trips(monkeypatch):
    """Return a list that receives the databases of the requests that precede each wait."""
    trips = [[]]

    def noting(method, alias_of):
        def call(*args, **kwargs):
            if alias_of is not None:
                trips[-1].append(alias_of(*args))
            elif trips[-1]:
                trips.append([])
            return method(*args, **kwargs)

        return call

    def second_argument(_, connection, *__):
        return connection.alias

    for owner, name, alias_of in [
        (PendingQuery, "__init__", second_argument),
        (pipeline.Pipeline, "send", second_argument),
        (PendingQuery, "results", None),
        (pipeline.Pipeline, "pump", None),
    ]:
        monkeypatch.setattr(owner, name, noting(getattr(owner, name), alias_of))
    return trips


@pytest.mark.parametrize("has_message", [False, True])
def test_round_trips_of_a_checkout(has_message, trips, monkeypatch):
    monkeypatch.setattr(pruning, "_looked_at", dict.fromkeys(BOTH, math.inf))
    emails = queue(secrets.token_hex(6), using="database")
    seen = []

    def before_other_hooks():
        sessions = [connections[using].connection.pgconn for using in BOTH]
        assert {session.transaction_status for session in sessions} == {TransactionStatus.IDLE}
        seen.extend(sorted(trip, key=BOTH.index) for trip in trips if trip)

    with distributed_atomic(*BOTH):
        transaction.on_commit(before_other_hooks)
        add(*BOTH)
        if has_message:
            emails.publish("hello")
        trips[:] = [[]]

    # Inspect, prepare, decide, and commit the prepared database.
    assert seen == [[*BOTH], [*BOTH], ["bank_a"], ["default"]]
    assert_audited()


def test_only_a_turn_to_another_database_adds_a_request(trips):
    with distributed_atomic(*BOTH):
        add("default", "default")
        assert trips == [["default"], []]  # this request replaces psycopg's BEGIN
        add("bank_a", "bank_a", "default")
        assert trips == [["default"], ["bank_a"], ["default"], []]
