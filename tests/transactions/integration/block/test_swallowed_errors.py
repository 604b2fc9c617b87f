"""A block never discards writes in silence because its code swallowed an error elsewhere."""

from contextlib import nullcontext, suppress
from functools import partial

import pytest
from django.db import DatabaseError, OperationalError, transaction
from django.db.transaction import atomic

from coordination import StoreUnavailable, queue
from tests.support.transactions.block.writes import (
    add,
    four_ledgers,
    list_databases,
    unreachable,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import amount, execute

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest="all"),
]

BOTH = ("default", "bank_a")


@pytest.fixture(autouse=True)
def _listed(four_ledgers, settings):
    list_databases(settings, *BOTH, LITE)


at_each_level = pytest.mark.parametrize("outer", [nullcontext, atomic], ids=["outermost", "inner"])
AS_SAVE = partial(transaction.mark_for_rollback_on_error, "bank_a")
AS_BULK_CREATE = partial(atomic, "bank_a", savepoint=False)


def swallow(way=AS_SAVE):
    with suppress(DatabaseError), way():
        execute("bank_a", "UPDATE ledger SET amount = 1 / 0")


def raises_discarded(written="default"):
    cause = "in database 'bank_a': DataError: division by zero"
    pattern = f"writes to database {written!r}, .* {cause}.* inner atomic"
    return pytest.raises(transaction.TransactionManagementError, match=pattern)


@at_each_level
@pytest.mark.parametrize("way", [AS_SAVE, AS_BULK_CREATE])
def test_unreachable_database_makes_the_block_raise(way, outer):
    with unreachable("bank_a"), outer(), pytest.raises(OperationalError) as raised, atomic():
        add("default")
        swallow(way)

    assert (raised.value.store, visible(*BOTH)) == ("bank_a", [100, 100])


def test_session_that_is_lost_inside_a_savepoint_makes_the_block_raise():
    with pytest.raises(StoreUnavailable, match="terminating connection"), atomic():
        add("default")
        with suppress(DatabaseError), atomic():
            execute("bank_a", "SELECT pg_terminate_backend(pg_backend_pid())")

    assert visible(*BOTH) == [100, 100]


@at_each_level
@pytest.mark.parametrize("written", ["default", LITE])
@pytest.mark.parametrize("way", [AS_SAVE, AS_BULK_CREATE])
def test_other_error_makes_the_block_raise(way, written, outer):
    with outer(), raises_discarded(written), atomic():
        execute(written, "/* any text */ update ledger SET amount = 5")
        swallow(way)

    assert visible(written) == [100]


@at_each_level
@pytest.mark.parametrize("around_write", [nullcontext, atomic])
def test_earlier_write_to_the_failed_database_makes_the_block_raise(around_write, outer):
    with outer(), raises_discarded("bank_a"), atomic():
        with around_write():
            add("bank_a")
        swallow()

    assert visible("bank_a") == [100]


@at_each_level
def test_block_on_only_the_failed_database_is_silent_as_in_django(outer):
    with outer(), atomic("bank_a"):
        add("bank_a")
        swallow()

    assert visible("bank_a") == [100]


@pytest.mark.parametrize("way", [AS_SAVE, nullcontext])
def test_first_error_is_named_after_it_has_spread(way):
    with raises_discarded(), atomic():
        add("default")
        swallow(way)
        with suppress(DatabaseError), transaction.mark_for_rollback_on_error():
            add("default")


def test_discarded_message_makes_the_block_raise():
    emails = queue("discarded", using="database")
    with raises_discarded(), atomic():
        emails.publish("hello")
        swallow()


@at_each_level
def test_requested_rollback_is_silent(outer, caplog):
    with unreachable("bank_a"), outer(), atomic():
        add("default")
        swallow()
        transaction.set_rollback(True)

    assert (caplog.messages, visible("default")) == ([], [100])


def test_earlier_requested_rollback_hides_nothing():
    with raises_discarded(), atomic():
        with atomic():
            transaction.set_rollback(True)
        add("default")
        swallow()


def test_level_that_discards_no_other_write_is_silent(caplog):
    with unreachable("bank_a"), atomic():
        add("default")
        swallow(atomic)
        with atomic():
            amount("default")
            swallow()

    assert (caplog.messages, visible("default")) == ([], [101])
