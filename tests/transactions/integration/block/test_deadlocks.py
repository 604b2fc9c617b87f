"""A deadlock across the databases of blocks ends in an error. An ordinary wait does not."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest
from django.db import OperationalError, transaction

from coordination import distributed_atomic
from coordination.transactions.block import deadlock_check
from tests.support.transactions.block.writes import add, closing, four_ledgers, visible
from tests.support.transactions.ledger import ALIASES, execute
from tests.support.waiting import pass_time

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


@contextmanager
def nested_atomic(first, second):
    with transaction.atomic(using=first), transaction.atomic(using=second):
        yield


def race(*callers):
    """Let each caller write to its first database, and then all to their second. Return errors."""
    barrier = threading.Barrier(len(callers))

    def write(block, first, second):
        with block:
            add(first)
            barrier.wait(60)
            add(second) if second else pass_time(2.5)

    with ThreadPoolExecutor(len(callers)) as threads:
        futures = [threads.submit(closing, partial(write, *caller)) for caller in callers]
    return [future.exception() for future in futures if future.exception()]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("count", [2, 3])
def test_one_block_of_a_cycle_gets_postgresqls_deadlock_error(count, block_on):
    aliases = ALIASES[:count]
    block = block_on(*aliases)

    (error,) = race(*[(block, aliases[n - 1], aliases[n]) for n in range(count)])

    assert isinstance(error, OperationalError)
    assert error.__cause__.sqlstate == "40P01"
    assert "deadlock detected" in str(error)
    assert sum(visible(*aliases)) == 100 * count + 2 * (count - 1)


def test_cycle_through_a_deferred_constraint_is_detected():
    parent = "parent int REFERENCES ledger (id) DEFERRABLE INITIALLY DEFERRED"
    execute("default", f"CREATE TABLE child ({parent})")
    barrier = threading.Barrier(2)

    @distributed_atomic("default", "bank_a")
    def wait_at_the_commit():
        execute("default", "INSERT INTO child VALUES (1)")
        add("bank_a")
        barrier.wait(60)

    @distributed_atomic("default", "bank_a")
    def lock_the_parent():
        execute("default", "SELECT FROM ledger FOR UPDATE")
        barrier.wait(60)
        add("bank_a")

    try:
        with ThreadPoolExecutor(2) as threads:
            calls = [
                threads.submit(closing, call) for call in (wait_at_the_commit, lock_the_parent)
            ]
    finally:
        execute("default", "DROP TABLE child")

    (error,) = [call.exception() for call in calls if call.exception()]
    assert "deadlock detected" in str(error)
    assert visible("bank_a") == [101]


@pytest.mark.cases(ci=1)
def test_chain_of_waits_is_no_deadlock(block_on):
    block = block_on(*ALIASES)
    chain = [("default", None), ("bank_a", "default"), ("bank_b", "bank_a")]

    assert race(*[(block, *writes) for writes in chain]) == []


def test_cycle_through_plain_atomic_ends_after_a_while(monkeypatch):
    monkeypatch.setattr(deadlock_check, "SUSPECT_AFTER_S", 0.7)
    pair = ALIASES[:2]

    (error,) = race((distributed_atomic(*pair), *pair), (nested_atomic(*pair), *pair[::-1]))

    assert "deadlock suspected" in str(error)
    assert visible(*pair) == [101, 101]
