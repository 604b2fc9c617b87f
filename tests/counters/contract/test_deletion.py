"""Deleting a counter, on every store."""

from contextlib import suppress

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

from coordination import BoundExceeded, ConflictError, InvalidArgument, registry
from coordination.counters.stores.backends import counter_holds
from tests.support.threads import at_once

pytestmark = pytest.mark.django_db(transaction=True)


def test_a_deleted_counter_starts_again_at_the_callers_initial_value(made):
    stock = made(initial=10, minimum=5)
    assert not made().delete()
    assert stock.add(-2) == 8

    assert made().delete()
    assert not stock.delete()
    assert stock.read() == (10, 2)
    assert not stock.compare_and_set(8, 9, op_id="stale")
    with pytest.raises(BoundExceeded, match="is at 10"):
        stock.add(-6)
    assert made().get() == 0
    assert stock.add_many([-1, -1]) == [9, 8]
    assert stock.read() == (8, 4)

    assert async_to_sync(made().adelete)()
    assert stock.compare_and_set(10, 7)
    assert [entry.kind for entry in stock.history(2)] == [
        "counter.compare_and_set",
        "counter.deleted",
    ]


def test_op_ids_outlive_the_deletion(made):
    visits = made()
    assert not visits.delete(op_id="early")
    visits.add(5, op_id="add")
    assert visits.delete(op_id="delete")
    assert visits.add(5, op_id="add") == 5
    assert visits.add(1) == 1

    assert visits.delete(op_id="delete")
    assert not visits.delete(op_id="early")
    with pytest.raises(InvalidArgument):
        visits.delete(op_id="add")
    assert visits.get() == 1


def test_a_hold_prevents_the_deletion(made, using):
    stock = made(initial=10, minimum=5)
    stock.add(1)
    made().delete()
    holds = counter_holds(using)
    for amount in (-2, 0):
        branch = f"branch{amount}"
        holds.hold(stock.rules, amount, branch=branch, remaining_ms=lambda: 60_000)
        for op_id in (None, "delete"):
            with pytest.raises(ConflictError):
                stock.delete(op_id=op_id)
        holds.apply(stock.rules, amount, branch=branch)

    assert stock.get() == 8
    assert stock.delete(op_id="delete")


def test_concurrent_additions_to_deleted_shards_count_the_initial_value_once(made):
    views = made(initial=100, shards=4)
    for number in range(8):
        views.add(op_id=number)
    assert not views.delete_if(107, actor="ada", reason="the page is gone")
    assert made().delete_if(108, actor="ada", reason="the page is gone")
    assert views.get() == 100

    at_once(*[views.add] * 4)

    assert views.get() == 104


@pytest.mark.parametrize("using", ["database", "sqlite"], indirect=True)
def test_the_deletion_rolls_back_with_atomic(made, using):
    visits = made()
    visits.add(5)
    with suppress(ZeroDivisionError), transaction.atomic(registry.settings_of(using).using):
        assert visits.delete()
        assert visits.get() == 0
        raise ZeroDivisionError
    assert visits.read() == (5, 1)
