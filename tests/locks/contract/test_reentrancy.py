"""`lock(name, reentrant=True)`."""

import asyncio

import pytest
from django.db import transaction

from coordination import lock, locked
from coordination.exceptions import InvalidArgument, LockLost, LockTimeout, NotOwner
from tests.support.databases import ALIASES


@pytest.fixture
def nesting(made):
    return lambda **options: made(reentrant=True, **{"wait": 0} | options)


def holders(made):
    return [each.token for each in made().info().holders]


def test_nested_blocks_share_one_token_until_the_outermost_ends(nesting, made, name, using):
    @locked(name, using=using, reentrant=True, wait=0, pass_as="grant")
    def inner(grant):
        return grant.token

    same = nesting()
    with same as outer:
        with same as second, nesting() as third:
            assert outer.token == second.token == third.token == inner()
        assert (second.released, outer.released, same.grant) == (True, False, outer)
        assert holders(made) == [outer.token]
    assert (holders(made), same.grant) == ([], None)
    assert inner() > outer.token


def test_only_the_last_release_frees_the_lock_in_any_order(nesting, made):
    first, second = nesting().acquire(), nesting().acquire()
    first.release()
    with pytest.raises(NotOwner):
        first.release()
    with nesting() as third:
        third.release()
    assert holders(made) == [second.token]
    second.ensure_held()
    second.release()
    assert holders(made) == []


def test_other_threads_and_default_locks_still_wait(nesting, made, threads):
    shared_object = nesting()
    with shared_object:
        assert threads.submit(nesting().acquire).result() is None
        assert made().acquire(wait=0) is None
        with pytest.raises(InvalidArgument, match="own lock object"):
            threads.submit(shared_object.acquire).result()
    with made():
        assert nesting().acquire() is None


async def test_a_task_nests_and_another_task_waits(nesting):
    async with nesting() as outer:
        async with nesting() as inner:
            assert inner.token == outer.token
            assert await asyncio.create_task(nesting().aacquire()) is None
        outer.ensure_held()
        await (await nesting().aacquire()).arelease()
        assert await asyncio.create_task(nesting().aacquire()) is None
    assert outer.released
    async with nesting() as later:
        assert later.token > outer.token


def test_lost_lock_cannot_be_entered_again_until_its_blocks_have_ended(nesting, name, using):
    with pytest.raises(LockLost), nesting() as outer:
        lock.force_release(name, using=using, actor="operator", reason="stuck")
        with pytest.raises(LockLost):
            outer.renew()
        with pytest.raises(LockLost):
            nesting().acquire()
    with nesting() as later:
        assert later.token > outer.token


@pytest.mark.cases(ci=1, of="using")
def test_decorated_function_reports_its_lost_lock(name, using):
    @locked(name, using=using, reentrant=True, wait=0)
    def work():
        lock.force_release(name, using=using, actor="operator", reason="stuck")

    with pytest.raises(LockLost):
        work()


@pytest.mark.cases(ci=1, of="using")
def test_shared_lock_cannot_become_exclusive(nesting):
    with nesting() as outer, nesting(shared=True) as inner:
        assert inner.token == outer.token
    with nesting(shared=True), pytest.raises(InvalidArgument, match="exclusive lock first"):
        nesting().acquire()
    with pytest.raises(InvalidArgument, match="reentrant must be True or False"):
        lock("x", reentrant="yes")


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_outermost_block_still_holds_the_lock_until_the_commit(nesting, threads):
    def enter():
        with nesting():
            pass

    with transaction.atomic():
        with nesting() as first, nesting():
            pass
        with nesting() as again, nesting():
            assert again.token == first.token
        with pytest.raises(LockTimeout):
            threads.submit(enter).result()
    threads.submit(enter).result()
