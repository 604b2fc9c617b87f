"""Additions to a sharded counter wait for no transaction, and each op id still counts once."""

from functools import partial

import pytest
from django.db import transaction

from coordination import counter
from tests.support.contention.open_transactions import open_transactions
from tests.support.counters.counter_stores import _django_db_helper
from tests.support.threads import at_once
from tests.support.transactions.ledger import execute

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def views(settings):
    store = {"BACKEND": "database", "USING": "default", "OPTIONS": {"DEADLINE": 30}}
    settings.COORDINATION = settings.COORDINATION | {
        "STORES": {"database": store},
        "DEFAULT": "database",
    }
    return counter("views", shards=2, initial=100)


def add_on_shard(shard, op_id):
    """Add 1 as a process of the previous release does."""
    call = (
        "SELECT value FROM concord_counter_change('database old', 'views', 2, '{100,-999,999}', "
        f"30000, {shard}, 'add', 'counter.added', 1, NULL, '{op_id}', '+1', 60000)"
    )
    return execute("default", call)[0][0]


def row_count():
    return execute("default", "SELECT count(*) FROM concord_counter")[0][0]


def test_more_transactions_than_shards_get_more_rows_and_reuse_them(views):
    for _ in range(2):
        with open_transactions(5) as transactions:
            for opened in transactions * 2:
                opened.run(views.add)

    assert views.get() == 120
    assert len(views.history(100)) == 20
    assert row_count() <= 6
    assert views.set(7) == views.get() == 7


def test_a_transaction_keeps_one_shard(views):
    with transaction.atomic():
        for number in range(10):
            views.add(op_id=number)

    assert len({change.shard for change in views.history()}) == 1


def test_initial_value_survives_the_rollback_of_the_first_user(views):
    with open_transactions(1) as (first,):
        first.run(views.add, 10)
        assert views.add() == views.get() == 101
        first.roll_back()

    assert views.get() == 101
    assert views.add() == 102
    assert execute("default", "SELECT sum(value) FROM concord_counter") == [(102,)]


def test_a_shard_that_a_savepoint_released_is_not_waited_for(views):
    views.set(0)
    with open_transactions(2) as (first, second):
        savepoint = first.run(lambda: transaction.get_connection().savepoint())
        first.run(views.add, op_id="a")
        first.run(transaction.savepoint_rollback, savepoint)
        second.run(views.add, op_id="a")
        first.run(views.add, op_id="b")

    assert views.get() == 2


@pytest.mark.parametrize("ending", ["commit", "roll_back"])
@pytest.mark.parametrize("has_expired_result", [False, True])
def test_an_op_id_on_two_shards_counts_once(views, ending, has_expired_result):
    if has_expired_result:
        views.add(0, op_id="a")
        execute("default", "UPDATE concord_counter_answer SET until_us = 1")
    with open_transactions(2) as (first, second):
        first.run(views.add, op_id="a")
        repeat = second.start_blocked(add_on_shard, 1, "a")
        getattr(first, ending)()

    assert repeat.result() == views.get() == 101


def test_batches_with_the_same_op_ids_in_either_order_do_not_deadlock(views):
    batch = [(1, "a"), (1, "b"), (1, "c")]
    with open_transactions(3) as (middle, forward, backward):
        middle.run(views.add, op_id="b")
        batches = [
            forward.start_blocked(views.add_many, batch),
            backward.start_blocked(views.add_many, batch[::-1]),
        ]

    assert batches[0].result() == batches[1].result()[::-1]
    assert views.get() == 103


def test_set_waits_for_a_shard_that_it_cannot_see_yet(views):
    views.set(0)
    with open_transactions(2) as (adder, setter):
        adder.run(add_on_shard, 1, "a")
        setter.start_blocked(views.set, 7)
        adder.run(views.add)

    assert views.get() == 7


def test_an_addition_waits_for_an_open_set(views):
    with open_transactions(2) as (setter, adder):
        setter.run(views.set, 7)
        added = adder.start_blocked(views.add)

    assert added.result() == views.get() == 8


def test_creating_many_counters_takes_a_bounded_number_of_locks():
    create = (
        "SELECT count(concord_counter_open_free(n::text, 0, 0)) FROM generate_series(1, 3000) n"
    )
    locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
    with transaction.atomic():
        execute("default", create)
        assert execute("default", locks)[0][0] <= 2 * 1024


def test_racing_transactions_on_new_counters_all_commit(views):
    pairs = [[counter(f"{name}{n}", shards=2, initial=5) for name in "ab"] for n in range(15)]

    def requests(thread):
        for pair in pairs:
            with transaction.atomic():
                for step, sharded in enumerate(pair[:: -1 if thread % 2 else 1] * 2):
                    sharded.add(op_id=f"{thread}-{step}")

    at_once(*[partial(requests, thread) for thread in range(6)])

    assert {sharded.get() for pair in pairs for sharded in pair} == {17}
