"""A counter keeps its bounds in the store, and calls by name alone obey them."""

import random
from collections.abc import Callable
from contextlib import suppress

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

from coordination import registry
from coordination.counters import operations, tasks
from coordination.counters.api import Counter
from coordination.counters.operations import DisplayedCounter
from coordination.exceptions import BoundExceeded
from tests.support.threads import at_once

MOST = 2**53 - 1
OPERATOR = {"actor": "ada", "reason": "counted the shelf"}

Make = Callable[..., Counter]


def test_every_write_by_name_obeys_the_saved_bounds(made: Make) -> None:
    made(initial=5, minimum=3, maximum=9).add(1)
    by_name = made()
    writes = (
        lambda: by_name.add(-4),
        lambda: by_name.add(4, op_id="repeated"),
        lambda: by_name.add(4, op_id="repeated"),
        lambda: async_to_sync(by_name.aadd)(4),
        lambda: by_name.set(10),
        lambda: by_name.compare_and_set(6, 2),
        by_name.reset,
        lambda: by_name.adjust(-4, **OPERATOR),
        lambda: by_name.reset_from(6, **OPERATOR),
        lambda: tasks.add(by_name.name, -4, op_id="add", using=by_name.store),
        lambda: tasks.compare_and_set(by_name.name, 6, 2, op_id="swap", using=by_name.store),
    )

    for write in writes:
        with pytest.raises(BoundExceeded) as refused:
            write()
        assert refused.value.reason == "from 3 to 9"

    assert by_name.read() == (6, 1)
    first, second, third = by_name.add_many([-3, -1, 6])
    assert (first, type(second), third) == (3, BoundExceeded, 9)


def test_concurrent_callers_by_name_do_not_oversell(made: Make) -> None:
    made(minimum=0).set(5)

    def buy() -> None:
        with suppress(BoundExceeded):
            made().add(-1)

    at_once(*[buy] * 12)

    assert made().read() == (0, 6)


def test_applied_write_replaces_only_the_bound_that_it_passes(made: Make) -> None:
    made(minimum=0, maximum=10).add(1)

    assert made(maximum=20).add(14) == 15

    assert made().add(5) == 20
    for write in (lambda: made().add(1), lambda: made(maximum=20).set(-1)):
        with pytest.raises(BoundExceeded):
            write()


def test_none_lifts_a_bound_for_its_own_calls_only(made: Make) -> None:
    made(minimum=0, maximum=10).add(1)

    assert made(minimum=None).add(-6) == -5

    for write in (lambda: made().add(-1), lambda: made(minimum=None).add(16)):
        with pytest.raises(BoundExceeded):
            write()
    assert (made().add(1), made(minimum=0).add(1)) == (-4, -3)


def test_widest_bound_removes_the_saved_one(made: Make) -> None:
    made(maximum=10).add(1)

    made(maximum=MOST).add(0)

    assert made().add(100) == 101


def test_refused_write_saves_a_missing_bound_but_replaces_none(made: Make) -> None:
    for minimum in (0, -5):
        with pytest.raises(BoundExceeded):
            made(minimum=minimum).add(-9)

        with pytest.raises(BoundExceeded):
            made().add(-1)

    assert made().read() == (0, 0)
    assert made().history() == []


@pytest.mark.parametrize("amount", [1, -1], ids=["written", "refused"])
def test_deletion_removes_the_bounds(made: Make, amount: int) -> None:
    with suppress(BoundExceeded):
        made(minimum=0).add(amount)

    assert made(minimum=0).delete() is (amount > 0)

    assert [made().add(-1), made().add(-1)] == [-1, -2]


def test_refused_deletion_keeps_the_bounds(made: Make) -> None:
    made(minimum=0).add(1)

    assert not made().delete_if(7, **OPERATOR)

    with pytest.raises(BoundExceeded):
        made().add(-2)


def test_shards_do_not_get_around_the_bounds(made: Make) -> None:
    made(minimum=0).set(2)
    sharded = made(shards=64)

    results = sharded.add_many([(-1, "a"), (-1, "b"), (-1, "c")])
    for write in (lambda: sharded.add(-1, op_id="d"), lambda: sharded.set(-1)):
        with pytest.raises(BoundExceeded):
            write()

    assert [type(result) for result in results] == [int, int, BoundExceeded]
    assert made(minimum=0).add(1) == 1


def test_operator_obeys_the_saved_bounds_and_else_the_displayed_ones(made: Make) -> None:
    stock = made()
    stock.set(5)
    page = DisplayedCounter(name=stock.name, store=stock.store, value=5, minimum=2)

    with pytest.raises(BoundExceeded):
        operations.adjust(page, -4, op_id="unsaved", **OPERATOR)
    made(initial=4, minimum=4).add(1)
    assert operations.adjust(page, -1, op_id="within", **OPERATOR) == 5
    with pytest.raises(BoundExceeded):
        operations.adjust(page, -2, op_id="outdated", **OPERATOR)


@pytest.mark.parametrize("using", ["database", "sqlite"], indirect=True)
def test_rollback_restores_the_bounds(made: Make, using: str) -> None:
    database = registry.settings_of(using).using
    made(minimum=0).add(1)

    with transaction.atomic(using=database):
        with transaction.atomic(using=database):
            made(minimum=-5).add(-3)
            assert made().add(-1) == -3
            transaction.set_rollback(True, using=database)
        with pytest.raises(BoundExceeded):
            made().add(-2)

    assert made().get() == 1


@pytest.mark.cases(ci=1)
def test_random_calls_agree_with_a_model(made: Make) -> None:
    chance = random.Random(7)
    choices = {"minimum": (None, -MOST, -4, 0), "maximum": (None, MOST, 4, 0)}
    value, saved = 0, {}
    for step in range(150):
        passed = {
            key: chance.choice(each) for key, each in choices.items() if chance.random() < 0.3
        }
        number, method = chance.randint(-5, 5), chance.choice(["add", "add", "add", "set"])
        new = value + number if method == "add" else number
        low, high = ((saved | passed).get(key) for key in choices)
        too_low = low is not None and new < low and (method == "set" or number < 0)
        too_high = high is not None and new > high and (method == "set" or number > 0)

        with suppress(BoundExceeded):
            getattr(made(**passed), method)(number)

        numbers = {key: bound for key, bound in passed.items() if bound is not None}
        value, saved = (value, numbers | saved) if too_low or too_high else (new, saved | numbers)
        saved = {key: bound for key, bound in saved.items() if abs(bound) != MOST}
        assert made().get() == value, step
        if chance.random() < 0.05:
            made().delete()
            value, saved = 0, {}
