"""A grant from `acquire()` guards transactions, and waits for them, as a `with` statement does."""

import asyncio
import weakref
from contextlib import suppress
from contextvars import copy_context

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from celery import shared_task
from django.core.signals import request_finished, request_started
from django.db.transaction import atomic
from django.test import SimpleTestCase

from coordination import CommitRefused, LockLost, NotOwner, lock, multilock, semaphore
from coordination.connections.django_db import guard_scopes
from tests.support.locks.guarded_rows import lose, rows, write
from tests.support.locks.store_requests import held
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.threads import disconnected

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(params=["lock", "reentrant", "multilock", "semaphore"])
def new(request, name, using):
    return {
        "lock": lambda: lock(name, using=using),
        "reentrant": lambda: lock(name, using=using, reentrant=True),
        "multilock": lambda: multilock(name, f"{name}:other", using=using),
        "semaphore": lambda: semaphore(name, 1, using=using),
    }[request.param]


@pytest.fixture
def is_free(new, threads):
    def try_once():
        grant = new().acquire(wait=0)
        return grant is not None and grant.release() is None

    return lambda: threads.submit(try_once).result()


@pytest.mark.guarantee(name="guarded-commit")
@pytest.mark.cases(quick=4)
def test_release_waits_for_the_commit(new, is_free):
    with atomic():
        new().acquire().release()
        assert not is_free()

    assert is_free()


def test_async_release_waits_for_the_commit(new, is_free):
    async def use():
        await (await new().aacquire()).arelease()

    with atomic():
        async_to_sync(use)()
        async_to_sync(use)()
        assert not is_free()

    assert is_free()


@pytest.mark.guarantee(name="guarded-commit")
@pytest.mark.cases(quick=4)
def test_lost_grant_refuses_commits_until_its_release(new):
    grant = new().acquire()
    with pytest.raises(CommitRefused), atomic():
        write("row 1")
        lose(grant)
    with pytest.raises(CommitRefused):
        write("row 2")
    with pytest.raises(NotOwner):
        grant.release()
    write("row 3")

    assert rows() == ["row 3"]


def test_loss_between_the_release_and_the_commit(made):
    with pytest.raises(CommitRefused), atomic():
        grant = held(made().acquire())
        write()
        grant.release()
        lose(grant)

    assert rows() == []


@pytest.mark.cases(ci=1, of="using")
def test_ignored_error_of_the_release_does_not_let_the_transaction_commit(made):
    with pytest.raises(CommitRefused), atomic():
        grant = held(made().acquire())
        write()
        lose(grant)
        with pytest.raises(NotOwner):
            grant.release()

    assert rows() == []


@pytest.mark.parametrize("wait", [0, 60])
def test_transaction_acquires_its_released_lock_again(new, is_free, wait):
    with atomic():
        same = new()
        for each in (same, same, new()):
            grant = each.acquire(wait=wait)
            grant.release()
            with pytest.raises(NotOwner, match="already released"):
                grant.release()
        with new():
            pass
        assert not is_free()

    assert is_free()


@pytest.mark.cases(ci=1, of="using")
def test_released_shared_lock_becomes_exclusive(made):
    with atomic():
        held(made(shared=True).acquire()).release()
        held(made().acquire(wait=0)).release()
        assert [holder.mode for holder in made().info().holders] == ["exclusive"]

    assert not made().info().holders


@pytest.mark.cases(ci=1, of="using")
def test_grant_outlasts_the_transaction_and_savepoint_that_acquired_it(made):
    with atomic():
        with suppress(ZeroDivisionError), atomic():
            grant = held(made().acquire())
            raise ZeroDivisionError
    assert made().info().token == grant.token

    with atomic():
        with suppress(ZeroDivisionError), atomic():
            grant.release()
            raise ZeroDivisionError
        assert grant.released
        assert made().info().token == grant.token
    assert not made().info().holders


@pytest.mark.cases(ci=1, of="using")
def test_release_inside_a_with_statement_waits_too(made):
    with atomic():
        with made() as grant:
            grant.release()
        assert made().info().token == grant.token

    assert not made().info().holders


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize("is_async", [False, True])
def test_transaction_that_releases_another_threads_grant_is_guarded(made, threads, is_async):
    grant = threads.submit(made().acquire).result()
    with pytest.raises(CommitRefused), atomic():
        write()
        (async_to_sync(grant.arelease) if is_async else grant.release)()
        lose(grant)

    assert rows() == []


@pytest.mark.cases(ci=1, of="using")
def test_cancelled_async_code_keeps_its_thread_from_committing(made, threads):
    contexts = []

    async def view():
        grant = await made().aacquire()
        try:
            contexts.append(copy_context())  # as for `asyncio.to_thread()`
            raise asyncio.CancelledError
        finally:
            await grant.arelease()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(view())

    with pytest.raises(CommitRefused):
        threads.submit(contexts[0].run, disconnected, write).result()


@pytest.mark.cases(ci=1, of="using")
def test_grant_from_a_thread_guards_its_async_caller(made):
    async def view():
        grant = await sync_to_async(made().acquire)()
        await sync_to_async(lose)(grant)
        await sync_to_async(write)()

    with pytest.raises(CommitRefused):
        async_to_sync(view)()


@pytest.mark.cases(ci=1, of="using")
def test_opted_out_grant_only_waits_for_the_commit(made):
    with atomic():
        grant = held(made(guard_commits=False).acquire())
        write("row 1")
        lose(grant)
    write("row 2")

    assert rows() == ["row 1", "row 2"]


@pytest.mark.cases(ci=1, of="using")
def test_grants_that_are_gathered_guard_their_caller(new, name, using):
    async def view():
        grants = await asyncio.gather(new().aacquire(), lock(f"{name}:2", using=using).aacquire())
        try:
            await sync_to_async(lose)(grants[0])
            await sync_to_async(write)()
        finally:
            await asyncio.gather(*(grant.arelease() for grant in grants), return_exceptions=True)

    with pytest.raises(CommitRefused):
        async_to_sync(view)()
    write()


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize("is_async", [False, True])
def test_release_in_a_finally_clause_does_not_replace_the_refusal(new, is_async):
    def work():
        grant = new().acquire()
        try:
            lose(grant)
            write()
        finally:
            grant.release()

    async def awork():
        grant = await new().aacquire()
        try:
            await sync_to_async(lose)(grant)
            await sync_to_async(write)()
        finally:
            await grant.arelease()

    with pytest.raises(CommitRefused):
        (async_to_sync(awork) if is_async else work)()


# A grant that is never released


def as_request(work):
    request_started.send(sender=None)
    work()
    request_finished.send(sender=None)


@shared_task
def call(work):
    work()


def as_test(work):
    case = type("Case", (SimpleTestCase,), {"runTest": lambda _: work()})()
    assert case.run().wasSuccessful()


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize("run", [as_request, lambda work: call.apply([work]).get(), as_test])
def test_forgotten_grant_ends_with_its_request_task_or_test(made, run):
    grants = []
    run(lambda: grants.append(made().acquire()))
    lose(grants[0])
    write()

    assert rows() == ["row"]


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize("run", [as_request, lambda work: call.apply([work]).get()])
def test_grant_outlasts_a_request_or_task_inside_it(made, run):
    grant = held(made().acquire())
    run(lambda: None)
    lose(grant)

    with pytest.raises(CommitRefused):
        write()


@pytest.mark.cases(ci=1, of="using")
def test_new_grant_replaces_a_lost_one(made):
    first = held(made().acquire())
    lose(first)
    second = held(made().acquire())
    write("row 1")
    lose(second)
    with made():
        write("row 2")

    assert rows() == ["row 1", "row 2"]


@pytest.mark.cases(ci=1, of="using")
def test_context_does_not_keep_a_dropped_grant(made):
    reference = weakref.ref(made(renew=False).acquire())

    assert reference() is None
    assert not guard_scopes.is_under_lock()


@pytest.mark.cases(ci=1, of="using")
def test_grants_that_other_threads_release_do_not_pile_up(name, using, threads):
    previous = lock(name, using=using).acquire()
    for number in range(20):
        grant = lock(f"{name}:{number}", using=using).acquire()
        threads.submit(previous.release).result()
        previous = grant

    assert len(guard_scopes.current()) == 2
    previous.release()


@pytest.mark.cases(ci=1, of="using")
def test_forked_child_is_not_under_its_parents_grant(made):
    grant = held(made().acquire())
    assert succeeded(fork(lambda: write() is None))
    grant.release()

    assert rows() == ["row"]
    with pytest.raises(LockLost, match="already released"):
        grant.ensure_held()
