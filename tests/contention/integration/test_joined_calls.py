"""Concord adds no contention of its own to concurrent `atomic()` blocks on PostgreSQL."""

import pytest

from coordination.counters.stores.postgresql import store as counter_store
from coordination.queues.stores.postgresql import store as queue_store
from tests.support.contention.joined_calls import NEVER_WAIT, WAIT_LIKE_A_ROW, Subject
from tests.support.contention.open_transactions import open_transactions
from tests.support.guarded.installing import tables
from tests.support.transactions import broker

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(scope="module", autouse=True)
def _guarded_tables(app, django_db_setup, django_db_blocker):
    with django_db_blocker.unblock(), tables("default"):
        yield
    broker.clear()


@pytest.fixture(autouse=True)
def _stores(settings, backend, monkeypatch):
    # A clean-up hides its own timeout, so a blocked call must outlast the test's patience.
    database = {"BACKEND": "database", "USING": "default", "OPTIONS": {"DEADLINE": 90}}
    stores = settings.COORDINATION["STORES"] | {"database": database}
    settings.COORDINATION = settings.COORDINATION | {
        "STORES": stores,
        "DEFAULT": "database",
        "CONTINUATIONS": ["test.late"],
    }
    backend("database")
    for store in (counter_store, queue_store):
        monkeypatch.setattr(store, "CLEANUP_SHARE", 1.0)


@pytest.mark.cases(ci=20)
@pytest.mark.parametrize("row", NEVER_WAIT)
def test_call_waits_for_no_transaction(row):
    call = NEVER_WAIT[row]
    a = Subject("a")
    b = Subject("b")
    with open_transactions(3) as (first, second, third):
        for opened, subject in [(first, a), (second, b), (first, b), (second, a), (third, a)]:
            opened.run(call, subject)
        first.commit()  # From here on, the names are no longer new.
        for opened, subject in [(second, a), (third, b), (second, b), (third, a)]:
            opened.run(call, subject)
        third.commit()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("row", WAIT_LIKE_A_ROW)
def test_call_waits_only_for_a_writer_of_the_same_subject(row):
    call = WAIT_LIKE_A_ROW[row]
    a = Subject("a")
    b = Subject("b")
    with open_transactions(2) as (first, second):
        for opened, subject in [(first, a), (second, b)] * 2:
            opened.run(call, subject)
        waiting = second.start_blocked(call, a)
        first.commit()

    waiting.result()
