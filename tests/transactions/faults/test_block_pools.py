"""Blocks do not deadlock on connection pools, and a full pool cancels no healthy statement."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from functools import partial

import pytest
from django.db import connections
from django.db.transaction import atomic

from coordination import distributed_atomic
from coordination.connections.django_db import early_connections
from coordination.transactions.block import pool_order
from coordination.transactions.core import pool_order as rules
from tests.support.transactions.block.writes import (
    add,
    closing,
    elsewhere,
    four_ledgers,
    list_databases,
    unreachable,
    visible,
)
from tests.support.transactions.ledger import ALIASES, amount, execute, move

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

BOTH = ("default", "bank_a")


@pytest.fixture(autouse=True)
def _listed(four_ledgers, settings, monkeypatch):
    list_databases(settings, *ALIASES)
    monkeypatch.setattr(pool_order, "_sites", {})
    monkeypatch.setattr(pool_order, "_is_behind_pooler", {})
    monkeypatch.setattr(early_connections, "_probes", {})


@pytest.fixture
def django_pools(monkeypatch):
    """Give each database one of Django's pools, with a single connection."""
    connections.close_all()
    for alias in ALIASES:
        options = {"min_size": 1, "max_size": 1, "timeout": 20}
        monkeypatch.setitem(connections.settings[alias]["OPTIONS"], "pool", options)
        monkeypatch.setitem(connections.settings[alias], "CONN_MAX_AGE", 0)
    yield
    connections.close_all()
    for alias in ALIASES:
        connections[alias].close_pool()
    monkeypatch.undo()


def run_together(*views):
    """Run each `(block, first, second)` in a thread. All try to use their first database first."""
    barrier = threading.Barrier(len(views))

    def view(number, block, first, second):
        with block:
            move(first, number, 1)
            with suppress(threading.BrokenBarrierError):
                barrier.wait(0.5)
            move(second, number, 1)

    with ThreadPoolExecutor(len(views)) as threads:
        calls = [partial(view, number, *each) for number, each in enumerate(views, start=2)]
        list(threads.map(closing, calls))
    return [execute(using, "SELECT count(*) FROM ledger WHERE id > 1")[0][0] for using in ALIASES]


def test_opposite_orders_do_not_deadlock_on_djangos_pools(django_pools):
    assert run_together((atomic(), *BOTH), (atomic(), *BOTH[::-1])) == [2, 2, 0]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", [1], indirect=True)
@pytest.mark.parametrize(
    "views",
    [
        [("default", "default", "bank_a"), ("default", "bank_a", "default")],
        [("bank_a", "default", "bank_a"), ("bank_a", "bank_a", "default")],
        [("default", "default", "bank_a"), ("bank_a", "default", "bank_a")],
        [("default", "bank_a", "bank_b"), ("default", "bank_b", "bank_a")],
    ],
    ids=["default", "bank", "mixed", "three"],
)
def test_opposite_orders_do_not_deadlock_behind_a_pooler(views, pool):
    counts = run_together(*[(atomic(named), *used) for named, *used in views])

    assert sorted(counts) == [0, 2, 2]


@pytest.mark.parametrize("pool", [1], indirect=True)
def test_unlisted_databases_do_not_deadlock_behind_a_pooler(pool, settings):
    list_databases(settings)
    block = distributed_atomic(*BOTH, name="view")

    assert run_together((block, *BOTH), (block, *BOTH[::-1])) == [2, 2, 0]


@pytest.mark.parametrize("pool", [1], indirect=True)
def test_code_that_never_returns_to_the_first_database_stops_holding_it(pool, monkeypatch):
    monkeypatch.setattr(rules, "TRIAL_USES", 1)

    def job(beside):
        with atomic("bank_a"):
            add("bank_a")
            return beside()

    job(lambda: None)

    assert job(partial(visible, "default")) == [100]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pooling", ["django_pools", "pool"])
def test_block_works_while_the_named_database_is_down(pooling, request):
    request.getfixturevalue(pooling)
    connections["default"].close()
    connections["default"].close_pool()

    with unreachable("default"):
        for _ in range(2):
            elsewhere(atomic(partial(add, "bank_a")))
        connections["default"].close_pool()

    assert visible("bank_a") == [102]


@pytest.mark.parametrize("pooling", ["django_pools", "pool"])
def test_early_connection_joins_the_block_through_the_driver(pooling, request):
    request.getfixturevalue(pooling)

    with suppress(ZeroDivisionError), atomic():
        add("bank_a")
        connections["default"].connection.execute("UPDATE ledger SET amount = 5")
        assert amount("default") == 5
        raise ZeroDivisionError

    assert [amount(using) for using in BOTH] == [100, 100]


def test_block_survives_the_loss_of_a_connection_that_it_only_held(pool):
    held = """SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity
        WHERE query = 'BEGIN READ ONLY' AND state = 'idle in transaction' AND datname = %s"""
    # One of the pooler's random process ids in a thousand would pass for a direct connection.
    pool_order._is_behind_pooler.update(dict.fromkeys(BOTH, True))

    with atomic():
        add("bank_a")
        assert execute("bank_a", held, connections["default"].settings_dict["NAME"]) == [(True,)]
        add("default")

    assert visible(*BOTH) == [101, 101]


@pytest.mark.parametrize("pool", [1], indirect=True)
@pytest.mark.parametrize("is_in_block", [True, False])
def test_slow_statement_that_fills_a_pooler_runs_once(is_in_block, pool):
    execute("bank_a", "CREATE SEQUENCE runs OWNED BY ledger.id")
    slow = "UPDATE ledger SET amount = n FROM nextval('runs') n, pg_sleep(3 * n)"

    with atomic() if is_in_block else nullcontext():
        amount("bank_a")
        execute("bank_a", slow)

    assert visible("bank_a") == [1]
