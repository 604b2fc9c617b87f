"""A statement that waits behind an abandoned commit gets it finished, without `concord run`."""

import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest
from django.db import DatabaseError, OperationalError
from django.db.transaction import atomic

from coordination import StoreUnavailable, TransactionAborted, counter, queue
from coordination.connections.django_db import held_session
from coordination.transactions.block import decided_commit, visibility
from coordination.transactions.deciding import healing
from tests.support.deadlines import within
from tests.support.transactions.block.callers import (
    DECIDED,
    UNDECIDED,
    kill_at,
    no_new_connections,
    paused_at,
    set_time_limit,
)
from tests.support.transactions.block.writes import (
    add,
    assert_audited,
    checkout,
    closing,
    four_ledgers,
    list_databases,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.crashes.outages import out_of_reach
from tests.support.transactions.ledger import ALIASES, amount, execute, prepared
from tests.support.waiting import pass_time, until

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

BOTH = ("default", "bank_a")
BANKS = ("bank_a", "bank_b")


@pytest.fixture(autouse=True)
def _listed(four_ledgers, settings):
    list_databases(settings, *ALIASES, LITE)
    set_time_limit(settings, 60)


add_ten = partial(add, "bank_a", cents=10)


@atomic
def add_ten_later():
    amount("bank_a")
    add_ten()


@pytest.fixture
def begun_earlier(monkeypatch):
    """Make blocks miss the commit at their BEGIN, as those do that began before it."""
    monkeypatch.setattr(visibility.Visibility, "_wait", lambda *_: [])


@pytest.mark.guarantee(name="commit-recovery")
@pytest.mark.cases(quick=2)
@pytest.mark.usefixtures("begun_earlier")
@pytest.mark.parametrize("waiter", [add_ten, add_ten_later])
@pytest.mark.parametrize(("step", "balance"), [(UNDECIDED, 100), (DECIDED, 101)])
def test_waiting_statement_finishes_the_commit(step, balance, waiter, tmp_path):
    kill_at(step, checkout, tmp_path)

    waiter()

    assert visible(*BOTH) == [balance, balance + 10]
    assert_audited()


def test_statement_that_refuses_to_wait_succeeds_later(tmp_path):
    kill_at(DECIDED, checkout, tmp_path)
    lock_row = partial(execute, "bank_a", "SELECT amount FROM ledger FOR UPDATE NOWAIT")

    assert until(lock_row, retry_on=OperationalError) == [(101,)]


def test_concords_own_statement_finishes_the_commit(tmp_path):
    stock = counter(secrets.token_hex(6), using="database")
    stock.add(1)

    @atomic
    def sell():
        queue("sold", using="database").publish("hello")
        execute("default", "SELECT FROM concord_counter FOR UPDATE")
        add("bank_a")

    kill_at(DECIDED, sell, tmp_path)

    assert stock.add(1) == 2


@pytest.mark.alone
@pytest.mark.parametrize("pool", [1], indirect=True)
def test_commit_is_finished_within_three_seconds_through_a_full_pooler(pool, tmp_path):
    kill_at(DECIDED, checkout, tmp_path)

    with within(3):
        add_ten()


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("begun_earlier")
@pytest.mark.parametrize("pool", [2], indirect=True)
@pytest.mark.parametrize("waiter", [add_ten, add_ten_later])
def test_waiters_that_fill_a_pooler_free_themselves(waiter, pool, tmp_path):
    kill_at(DECIDED, checkout, tmp_path)

    with ThreadPoolExecutor(6) as threads:
        calls = [threads.submit(closing, waiter) for _ in range(6)]

    errors = [call.exception() for call in calls if call.exception()]
    assert all(isinstance(error, StoreUnavailable) for error in errors), errors
    assert bool(errors) == (waiter is add_ten_later)
    assert visible(*BOTH) == [101, 161 - 10 * len(errors)]


@pytest.mark.parametrize("pool", [1], indirect=True)
def test_commit_keeps_its_server_connection_behind_a_pooler(pool, monkeypatch):
    def check_held(step):
        if step == DECIDED:
            pass_time(0.3)
            seen.append(reader.done())

    seen = []
    monkeypatch.setattr(decided_commit, "hit", check_held)
    with ThreadPoolExecutor(1) as thread, atomic("bank_a"):
        add(*BOTH)
        reader = thread.submit(closing, partial(amount, "bank_a"))

    assert (seen, reader.result()) == ([False], 101)


def test_waiter_on_a_full_server_uses_its_own_session_and_repeats_its_statement(tmp_path):
    kill_at(DECIDED, checkout, tmp_path)
    amount("bank_a")

    with no_new_connections("bank_a", through="bank_b"):
        add_ten()

    assert visible(*BOTH) == [101, 111]


def test_block_that_gives_up_for_a_connection_commits_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(healing, "SUSPECT_AGE_S", 0)  # without a suspect, it would wait a minute
    kill_at(UNDECIDED, checkout, tmp_path)
    for using in BOTH:
        amount(using)

    with (
        no_new_connections("bank_a", through="bank_b"),
        no_new_connections("default", through="bank_b"),
    ):
        with pytest.raises(OperationalError, match="no other connection"), atomic():
            add("default")
            with suppress(DatabaseError), atomic():
                add_ten()

    assert (visible(*BOTH), prepared("bank_a")) == ([100, 100], [])


def test_slow_query_on_a_full_server_is_left_alone():
    amount("bank_a")

    with no_new_connections("bank_a", through="bank_b"), atomic():
        add_ten()
        execute("bank_a", "SELECT pg_sleep(3)")

    assert visible("bank_a") == [110]


def test_frozen_caller_loses_at_its_time_limit(tmp_path, settings):
    set_time_limit(settings, 3)

    def expect_abort():
        with pytest.raises(TransactionAborted, match="deadline"):
            checkout()

    with paused_at(UNDECIDED, expect_abort, tmp_path):
        add_ten()

    assert visible(*BOTH) == [100, 110]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("is_pooled", [False, True])
def test_wait_ends_at_the_time_limit_if_the_decider_is_down(
    is_pooled, request, tmp_path, settings, monkeypatch
):
    if is_pooled:
        request.getfixturevalue("pool")
        # As if the pooler's random number were small enough for a process id, as one in 1,000 is.
        monkeypatch.setattr(held_session, "seems_pooled", lambda _: False)
    set_time_limit(settings, 2)
    kill_at(DECIDED, checkout, tmp_path)
    unrelated = partial(execute, "bank_a", "INSERT INTO ledger SELECT 2, 0 FROM pg_sleep(4)")

    with out_of_reach("default"), ThreadPoolExecutor(3) as threads:
        calls = [threads.submit(closing, each) for each in (unrelated, add_ten, add_ten_later)]

    assert [getattr(call.exception(), "store", call.exception()) for call in calls] == [
        None,
        "default",
        "default",
    ]
    add_ten()
    assert visible(*BOTH) == [101, 111]
