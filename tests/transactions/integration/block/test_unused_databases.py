"""A listed database changes little for code that does not use it."""

from contextlib import suppress
from functools import partial, partialmethod

import pytest
from django.db import connections, transaction
from django.db.transaction import Atomic, atomic
from django.test import TransactionTestCase
from django.test.utils import CaptureQueriesContext

from coordination import queue
from coordination.connections.django_db import atomic_blocks, introspection
from coordination.transactions.deciding.sessions import OPEN_MAX, Sessions
from tests.support.transactions.block.writes import (
    add,
    assert_audited,
    four_ledgers,
    list_databases,
    more_aliases,
    on_each_pair,
    unreachable,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import execute

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1),
]

BOTH = ("default", "bank_a")


@pytest.fixture(autouse=True)
def _listed(four_ledgers, settings):
    list_databases(settings, *BOTH, LITE)


@pytest.mark.parametrize("written", [BOTH[:1], BOTH])
@pytest.mark.parametrize("is_wrapped", [False, True])
def test_block_with_500_aliases(is_wrapped, written, settings, monkeypatch):
    tenants = [f"tenant{number}" for number in range(500)]
    seen = []
    if is_wrapped:
        original = Atomic.__exit__
        monkeypatch.setattr(Atomic, "__exit__", partialmethod(original))
    with more_aliases(tenants, NAME="no_such_database"):
        list_databases(settings, *BOTH, *tenants)
        with suppress(KeyError), atomic(), atomic():
            add(*written)
            raise KeyError
        with atomic(), atomic():
            add(*written)
            for using in (tenants[-1], "default"):
                transaction.on_commit(partial(seen.append, using), using=using)
        assert atomic_blocks.open_aliases() == []
        list_databases(settings)

    assert (seen, set(visible(*written))) == ([tenants[-1], "default"], {101})


def test_search_through_many_databases_keeps_few_sessions_open():
    tenants = [f"tenant{number}" for number in range(20)]

    def connected():
        return sum(connections[alias].connection is not None for alias in tenants)

    with more_aliases(tenants):
        with Sessions() as sessions:
            for alias in tenants:
                sessions.query(alias, "SELECT 1")
            assert connected() == OPEN_MAX
        assert connected() == 0


def test_unconnected_database_looks_like_a_connected_one():
    bank = connections["bank_a"]
    with unreachable("bank_a"), atomic():
        assert bank.connection
        assert not bank.get_autocommit()
    assert bank.connection is None

    with atomic():
        bank.connection.execute("UPDATE ledger SET amount = 5")
        assert visible("bank_a") == [100]
    assert visible("bank_a") == [5]


def test_databases_that_a_transaction_test_case_forbids_stay_out():
    class Case(TransactionTestCase):
        databases = frozenset({"default", LITE})

    Case.setUpClass()
    try:
        with atomic():
            assert set(atomic_blocks.open_aliases()) == Case.databases
    finally:
        Case.doClassCleanups()


@on_each_pair
def test_query_log_has_none_of_concords_statements(pair, settings, monkeypatch):
    list_databases(settings, *pair)
    monkeypatch.setattr(introspection, "_existing_tables", set())
    named, other = (CaptureQueriesContext(connections[using]) for using in pair)
    with named, other, atomic(pair[0]), atomic(pair[0]):
        add(*pair)

    first_words = [[query["sql"].split()[0] for query in each] for each in (named, other)]
    assert first_words == [["BEGIN", "SAVEPOINT", "UPDATE", "RELEASE", "COMMIT"], ["UPDATE"]]


@pytest.mark.parametrize("has_message", [False, True])
def test_search_path_of_the_session_does_not_delay_a_commit(has_message, caplog):
    seen = []
    try:
        with atomic():
            add(*BOTH)
            if has_message:
                queue("tenant", using="database").publish("hello")
            for using in BOTH:
                execute(using, "SET search_path = tenant")
            transaction.on_commit(partial(seen.append, "hook"))
        assert [execute(using, "SHOW search_path") for using in BOTH] == [[("tenant",)]] * 2
    finally:
        connections.close_all()

    assert (seen, caplog.messages) == (["hook"], [])
    assert_audited()


def test_alias_that_was_added_at_run_time_is_reported_once(caplog):
    with more_aliases(["signed_up"]):
        connections["signed_up"].connect()
        add("signed_up")
        assert caplog.messages == []
        for _ in range(2):
            with atomic():
                add("default", "bank_b", "signed_up")

    (message,) = caplog.messages
    assert "'signed_up' was added at run time" in message
