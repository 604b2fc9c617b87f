"""Counters of a database store inside the caller's own transaction."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import DatabaseError, connections, transaction

from coordination import conf
from coordination.counters.api import Counter
from coordination.exceptions import BoundExceeded
from tests.support.threads import disconnected

Make = Callable[..., Counter]


@pytest.fixture(params=["database", "sqlite"])
def using(request: pytest.FixtureRequest, transactional_db: None) -> str:
    alias: str = request.getfixturevalue(f"{request.param}_counters")
    return alias


@pytest.fixture
def alias(using: str) -> str:
    """Return the Django alias of the store's database."""
    return conf.current().stores[using].using


def test_rollback_undoes_change_event_and_stored_result(made: Make, alias: str) -> None:
    c = made()
    c.add(1)
    with pytest.raises(ZeroDivisionError), transaction.atomic(using=alias):
        assert c.add(5, op_id="undone") == 6
        assert c.set(9) == 9
        assert c.get() == 9
        _ = 1 / 0

    assert c.read() == (1, 1)
    assert len(c.history()) == 1
    assert c.add(5, op_id="undone") == 6


def test_savepoint_rollback_undoes_only_its_own_changes(made: Make, alias: str) -> None:
    c = made()
    with transaction.atomic(using=alias):
        c.add(1)
        with pytest.raises(ZeroDivisionError), transaction.atomic(using=alias):
            c.add(10)
            _ = 1 / 0
        c.add(100)

    assert c.read() == (101, 2)


def test_change_is_visible_only_after_commit(made: Make, alias: str) -> None:
    c = made()
    c.add(1)
    with ThreadPoolExecutor(1) as other:
        with transaction.atomic(using=alias):
            c.add(5)
            assert other.submit(disconnected, c.get).result(20) == 1
        assert other.submit(disconnected, c.get).result(20) == 6


def test_bound_exceeded_leaves_the_transaction_usable(made: Make, alias: str) -> None:
    c = made(minimum=0)
    with transaction.atomic(using=alias):
        c.add(2)
        with pytest.raises(BoundExceeded):
            c.add(-5)
        assert c.compare_and_set(9, 1) is False
        c.add(3)

    assert c.get() == 5


def test_change_in_a_broken_transaction_raises(made: Make, alias: str) -> None:
    c = made()
    with transaction.atomic(using=alias):
        with pytest.raises(DatabaseError), transaction.atomic(using=alias, savepoint=False):
            with connections[alias].cursor() as cursor:
                cursor.execute("SELECT * FROM nothing_of_this_name")
        with pytest.raises(transaction.TransactionManagementError):
            c.add(1)

    assert c.read() == (0, 0)


def test_batch_rolls_back_with_the_transaction(made: Make, alias: str) -> None:
    c = made(shards=3)
    with pytest.raises(ZeroDivisionError), transaction.atomic(using=alias):
        c.add_many([1, 2, 3, (4, "four")])
        assert c.get() == 10
        _ = 1 / 0

    assert c.get() == 0
    assert c.add_many([(4, "four")])[0] == 4
