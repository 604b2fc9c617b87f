"""`tx.add()` obeys and saves a counter's bounds like any other write."""

import pytest

from coordination import counter, distributed_transaction
from coordination.exceptions import BoundExceeded
from coordination.transactions.core.types import Outcome
from tests.support.databases import ALIASES
from tests.support.transactions.effects import COUNTERS_HELD, Effect, effect_of, finish, prepared

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(params=[*COUNTERS_HELD, "counter-database"])
def stock(request: pytest.FixtureRequest, transactional_db: None) -> Effect:
    return effect_of(request)


def commit(stock: Effect, amount: int, **options: int | None) -> Outcome:
    tx = distributed_transaction("checkout")
    tx.add(stock.name, amount, using=stock.using, **options)
    tx.submit()
    return tx.result(until="applied")


def test_transactions_save_obey_and_lift_bounds(stock: Effect) -> None:
    commit(stock, 1, minimum=0, maximum=1)
    commit(stock, 1, maximum=3)
    commit(stock, 1)
    commit(stock, -8, minimum=None)
    commit(stock, 1)

    assert [commit(stock, -1), commit(stock, 8)] == [Outcome.ABORTED] * 2
    assert stock.seen() == -4
    assert commit(stock, 7) == Outcome.COMMITTED


@pytest.mark.parametrize("stock", COUNTERS_HELD, indirect=True)
def test_call_by_name_leaves_capacity_for_the_first_hold(stock: Effect) -> None:
    stock.room = 1
    work = prepared(stock.work())

    with pytest.raises(BoundExceeded, match="open transactions"):
        counter(stock.name, using=stock.using).add(1)
    finish(work, Outcome.COMMITTED)

    assert stock.seen() == 1


def test_aborted_transaction_replaces_no_bound(stock: Effect) -> None:
    counter(stock.name, using=stock.using, maximum=1).add(1)
    stock.room = 9

    finish(prepared(stock.work()), Outcome.ABORTED)

    with pytest.raises(BoundExceeded):
        counter(stock.name, using=stock.using).add(1)


@pytest.mark.parametrize("stock", COUNTERS_HELD, indirect=True)
def test_hold_commits_after_an_overdraft(stock: Effect) -> None:
    stock.room = 1
    work = prepared(stock.work())

    counter(stock.name, using=stock.using, maximum=None).add(5)
    finish(work, Outcome.COMMITTED)

    assert stock.seen() == 6
