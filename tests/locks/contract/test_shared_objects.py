"""One lock, semaphore or multilock object serves many threads and asyncio tasks."""

import asyncio
import threading
from contextlib import AsyncExitStack, ExitStack

import pytest
from asgiref.sync import sync_to_async

from coordination import InvalidArgument, NotOwner, lock, multilock, semaphore
from tests.support.locks.store_requests import held
from tests.support.waiting import until


@pytest.fixture(params=["lock", "reentrant", "multilock"])
def exclusive(request, name, using):
    return {
        "lock": lock(name, using=using, wait=60),
        "reentrant": lock(name, using=using, wait=60, reentrant=True),
        "multilock": multilock(name, f"{name}:other", using=using, wait=60),
    }[request.param]


def test_threads_take_turns(exclusive, made, threads):
    inside = []

    def work():
        with exclusive:
            inside.append(1)
            assert len(inside) == 1
            inside.pop()

    with exclusive:
        futures = [threads.submit(work) for _ in range(6)]
        until(lambda: len(made().info().waiters) == 6 or any(each.done() for each in futures))
    for future in futures:
        future.result()

    assert not made().info().holders


async def test_tasks_take_turns(exclusive, made):
    inside = []

    async def work():
        async with exclusive:
            inside.append(1)
            await asyncio.sleep(0)
            assert len(inside) == 1
            inside.pop()

    await asyncio.gather(*(work() for _ in range(6)))

    assert not (await sync_to_async(made().info)()).holders


def test_each_thread_has_its_own_permit(name, using, threads):
    partner = semaphore(name, 3, using=using)
    together = threading.Barrier(3, timeout=60)

    def work():
        with partner as grant:
            together.wait()
            assert partner.grant is grant
            partner.renew()
            together.wait()
            partner.release()
            return grant

    grants = [future.result() for future in [threads.submit(work) for _ in range(3)]]

    assert len({grant.token for grant in grants}) == 3
    assert all(grant.released for grant in grants)


async def test_thread_of_a_task_finds_that_tasks_permit(name, using):
    partner = semaphore(name, 3, using=using)
    together = asyncio.Barrier(3)

    async def work():
        async with partner as grant:
            await together.wait()
            assert await sync_to_async(lambda: partner.grant)() is grant
            await together.wait()

    await asyncio.gather(work(), work(), work())


@pytest.mark.cases(ci=1, of="using")
def test_entering_twice_in_one_thread_is_an_error(name, using, threads):
    partner = semaphore(name, 5, using=using)

    def enter_twice():
        with partner as grant:
            with pytest.raises(InvalidArgument, match="already held"), partner:
                pass
            assert partner.grant is grant

    enter_twice()
    with partner:
        threads.submit(enter_twice).result()

    assert not partner.info().holders


@pytest.mark.cases(ci=1, of="using")
def test_statement_waits_for_another_threads_acquire(made, threads):
    shared = made(wait=60)
    grant = held(shared.acquire())

    def work():
        with shared as own:
            return own.token

    future = threads.submit(work)
    until(lambda: shared.info().waiters or future.done())
    shared.release()

    assert future.result() > grant.token


# Statements that end in another thread or task than they began in


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize("through", ["generator", "exit_stack"])
def test_statement_that_has_moved_releases_its_own_permit(through, name, using, threads):
    partner = semaphore(name, 2, using=using)

    def stream():
        with partner as grant:
            yield grant

    moving = stream() if through == "generator" else ExitStack()
    enter = next if through == "generator" else lambda stack: stack.enter_context(partner)
    with partner as own:
        other = threads.submit(enter, moving).result()
        moving.close()

        assert (own.released, other.released) == (False, True)
        assert partner.grant is own
    assert not partner.info().holders


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize("through", ["generator", "exit_stack"])
async def test_async_statement_that_has_moved_releases_its_own_permit(through, name, using):
    partner = semaphore(name, 2, using=using)

    async def stream():
        async with partner as grant:
            yield grant

    moving = stream() if through == "generator" else AsyncExitStack()
    entry = anext(moving) if through == "generator" else moving.enter_async_context(partner)
    async with partner as own:
        (other,) = await asyncio.gather(entry)
        await asyncio.gather(moving.aclose())

        assert (own.released, other.released) == (False, True)
    assert own.released


@pytest.mark.cases(ci=1, of="using")
async def test_stranger_gets_no_callers_permit(name, using):
    partner = semaphore(name, 2, using=using)
    together = asyncio.Barrier(3)

    async def work():
        async with partner as grant:
            await together.wait()
            await together.wait()
            grant.ensure_held()

    workers = asyncio.gather(work(), work())
    await together.wait()
    try:
        assert partner.grant is None
        with pytest.raises(NotOwner):
            await partner.arelease()
        with pytest.raises(InvalidArgument, match="nothing was released"):
            await partner.__aexit__(None, None, None)
    finally:
        await together.wait()
        await workers
