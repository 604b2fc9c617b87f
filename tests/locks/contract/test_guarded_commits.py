"""On every store, a transaction that ran under a lock does not commit once the lock is lost."""

from contextlib import suppress

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import DatabaseError, transaction
from django.db.transaction import atomic

from coordination import (
    Deadlock,
    InvalidArgument,
    LockLost,
    LockTimeout,
    election,
    lock,
    locked,
    multilock,
    semaphore,
)
from tests.support.locks.guarded_rows import lose, rows, write
from tests.support.locks.store_requests import held
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.cases(quick=1)]


@pytest.fixture(params=["lock", "reentrant", "multilock", "semaphore"])
def block(request, name, using):
    return {
        "lock": lock(name, using=using),
        "reentrant": lock(name, using=using, reentrant=True),
        "multilock": multilock(name, f"{name}:other", using=using),
        "semaphore": semaphore(name, 2, using=using),
    }[request.param]


@pytest.mark.guarantee(name="guarded-commit")
@pytest.mark.cases(quick=4)
def test_lock_around_the_transaction(block):
    with pytest.raises(LockLost) as raised, block as grant, atomic():
        write()
        lose(grant)

    assert isinstance(raised.value, DatabaseError)
    assert rows() == []


def test_loss_inside_the_with_block_is_raised_at_its_end_and_again_by_the_commit(block):
    with pytest.raises(LockLost), atomic():
        with pytest.raises(LockLost), block as grant:
            write()
            lose(grant)

    assert rows() == []


def test_loss_between_the_with_block_and_the_commit(block):
    ran = []
    with pytest.raises(LockLost), atomic():
        with block as grant:
            write()
        transaction.on_commit(lambda: ran.append(True))
        lose(getattr(grant, "outermost", grant))

    assert (rows(), ran) == ([], [])


@pytest.mark.cases(ci=1, of="using")
def test_lock_of_a_savepoint_that_was_rolled_back_guards_nothing(made):
    with atomic():
        with pytest.raises(LockLost), atomic(), made() as grant:
            write("row 1")
            lose(grant)
        write("row 2")

    assert rows() == ["row 2"]


@pytest.mark.cases(ci=1, of="using")
def test_opted_out_lock_guards_nothing(made):
    with atomic(), made(guard_commits=False) as grant:
        write()
        lose(grant)

    assert rows() == ["row"]


@pytest.mark.cases(ci=1, of="using")
def test_option_must_be_a_flag(made):
    with pytest.raises(InvalidArgument, match="guard_commits must be True or False, not 'no'"):
        made(guard_commits="no")


@pytest.mark.cases(ci=1, of="using")
def test_manual_commit_is_refused(made):
    transaction.set_autocommit(False)
    try:
        with pytest.raises(LockLost), made() as grant:
            write()
            lose(grant)
            transaction.commit()
    finally:
        transaction.set_autocommit(True)

    assert rows() == []


@pytest.mark.cases(ci=1, of="using")
def test_async_lock_guards_the_transaction_of_its_thread(made):
    @atomic
    def work(grant):
        write()
        lose(grant)

    async def view():
        async with made() as grant:
            await sync_to_async(work)(grant)

    with pytest.raises(LockLost):
        async_to_sync(view)()

    assert rows() == []


@pytest.mark.cases(ci=1, of="using")
def test_lazy_result_is_guarded_only_while_it_runs(name, using):
    grants = []

    @locked(name, using=using, pass_as="grant")
    def export(grant):
        grants.append(grant)
        return (atomic(write)("row 2") for _ in range(1))

    result = export()
    lose(grants[0])
    atomic(write)("row 1")

    with pytest.raises(LockLost):
        list(result)
    assert rows() == ["row 1"]


@pytest.mark.cases(ci=1, of="using")
def test_forked_child_is_not_under_its_parents_lock(made):
    with made():
        assert succeeded(fork(lambda: atomic(write)() is None))

    assert rows() == ["row"]


def test_deposed_leader_commits_only_in_its_next_term(name, using):
    terms = []

    @atomic
    def lead(term):
        terms.append(term)
        write(f"row {len(terms)}")
        if len(terms) == 1:
            lose(term)

    election(name, using=using).run(lead)

    assert rows() == ["row 2"]


# A transaction and its own lock


@pytest.mark.parametrize("reentrant", [False, True])
def test_exclusive_lock_serves_a_later_shared_request(made, reentrant):
    with atomic():
        with made(reentrant=reentrant) as first:
            pass
        with made(shared=True, wait=0, reentrant=reentrant) as second:
            assert second.token == first.token
        assert made(shared=True).acquire(wait=0) is None

    assert not made().info().holders


def test_acquire_borrows_the_transactions_lock(made):
    with atomic():
        with made() as first:
            pass
        borrowed = held(made().acquire())
        borrowed.release()
        assert borrowed.released
        assert made().info().token == borrowed.token == first.token

    assert not made().info().holders


def test_shared_lock_becomes_exclusive_until_the_commit(made):
    with pytest.raises(LockLost), atomic():
        with made(shared=True):
            write()
        with suppress(ZeroDivisionError), atomic(), made() as exclusive:
            raise ZeroDivisionError
        assert [holder.mode for holder in made().info().holders] == ["exclusive"]
        lose(exclusive)

    assert rows() == []


def test_upgrade_waits_for_other_shared_holders(made, threads):
    other = threads.submit(made(shared=True).acquire).result()
    with atomic():
        with made(shared=True):
            write()
        with pytest.raises(LockTimeout), made(wait=0):
            pass
        threads.submit(lambda: until(lambda: made().info().waiters) and other.release())
        with made(wait=60):
            assert len(made().info().holders) == 1

    assert (rows(), made().info().holders) == (["row"], ())


def test_upgrade_behind_a_waiter_is_a_deadlock(made, threads):
    with atomic():
        with made(shared=True):
            writer = threads.submit(lambda: held(made().acquire(wait=60)).release())
            until(lambda: made().info().waiters)
        with pytest.raises(Deadlock, match="exclusive lock first"), made(wait=None):
            pass

    writer.result()
