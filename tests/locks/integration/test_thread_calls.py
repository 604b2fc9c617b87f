"""A call that a cancelled `with` statement was awaiting in a thread keeps the lock, and commits."""

import asyncio
import secrets
import threading
from concurrent.futures import Future
from contextlib import suppress
from functools import partial

import pytest
from asgiref.sync import async_to_sync, sync_to_async

from coordination import CommitRefused, lock, multilock
from tests.support.locks.guarded_rows import rows, write
from tests.support.threads import disconnected
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.django_db(transaction=True)


class Payment:
    """Waits for the test, as for a provider, and then saves a row."""

    def __init__(self):
        self.has_begun, self.may_save = threading.Event(), threading.Event()
        self.outcome = Future()

    def __call__(self):
        self.has_begun.set()
        assert self.may_save.wait(DEADLINE_S)
        try:
            self.outcome.set_result(disconnected(write))
        except CommitRefused as error:
            self.outcome.set_exception(error)

    def finish(self):
        self.may_save.set()
        self.outcome.result(DEADLINE_S)


def in_thread(pay):
    return sync_to_async(pay, thread_sensitive=False)()


async def in_task(pay):
    await asyncio.create_task(asyncio.to_thread(pay))


WAYS = {
    "sync_to_async": in_thread,
    "to_thread": asyncio.to_thread,
    "run_in_executor": lambda pay: asyncio.get_running_loop().run_in_executor(None, pay),
    "task": in_task,
    "shield": lambda pay: asyncio.shield(in_thread(pay)),
    "gather": lambda pay: asyncio.gather(in_thread(pay), asyncio.sleep(0)),
    "wait": lambda pay: asyncio.wait([asyncio.create_task(in_thread(pay))]),
}


@pytest.fixture
def made():
    return partial(lock, f"test:{secrets.token_hex(6)}", using="database", ttl=600)


@pytest.fixture
def pay():
    payment = Payment()
    yield payment
    payment.may_save.set()


def cancelled(view, pay, then):
    """Cancel the view once the payment has begun, and call `then` when the view has ended."""

    async def serve():
        task = asyncio.create_task(view())
        await asyncio.to_thread(pay.has_begun.wait, DEADLINE_S)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await asyncio.to_thread(disconnected, then)

    asyncio.run(serve())


def assert_kept(made, pay):
    assert made().acquire(wait=0) is None
    pay.finish()
    assert rows() == ["row"]
    until(lambda: not made().info().holders)


@pytest.mark.guarantee(name="guarded-commit")
@pytest.mark.parametrize("way", WAYS)
def test_cancelled_statement(made, pay, way):
    async def view():
        async with made():
            await WAYS[way](pay)

    cancelled(view, pay, partial(assert_kept, made, pay))


@pytest.mark.parametrize("form", ["multilock", "reentrant", "acquired"])
def test_other_forms(made, pay, form):
    async def view():
        if form == "multilock":
            async with multilock(made().name, "test:other", using="database", ttl=600):
                await in_thread(pay)
        elif form == "reentrant":
            async with made(reentrant=True), made(reentrant=True):
                await in_thread(pay)
        else:
            grant = await made().aacquire()
            try:
                await in_thread(pay)
            finally:
                await grant.arelease()

    cancelled(view, pay, partial(assert_kept, made, pay))


@pytest.mark.parametrize("way", ["sync_to_async", "to_thread", "task"])
def test_timeout_that_the_statement_catches(made, pay, way):
    async def view():
        async with made():
            with suppress(TimeoutError):
                async with asyncio.timeout(None) as limit:
                    begun = asyncio.create_task(asyncio.to_thread(pay.has_begun.wait, DEADLINE_S))
                    begun.add_done_callback(lambda _: limit.reschedule(0))
                    await WAYS[way](pay)
        await asyncio.to_thread(disconnected, partial(assert_kept, made, pay))

    async_to_sync(view)()


def test_call_keeps_the_lock_for_at_most_max_hold(made, pay):
    async def view():
        async with made(ttl=1, max_hold=1):
            await asyncio.to_thread(pay)

    def succeed():
        with made(wait=60), pytest.raises(CommitRefused):
            pay.finish()

    cancelled(view, pay, succeed)


def test_background_task_does_not_keep_the_lock(made, pay):
    tasks = []

    async def view():
        async with made():
            tasks.append(asyncio.create_task(in_thread(pay)))
            await asyncio.Event().wait()

    def succeed():
        with made(wait=0), pytest.raises(CommitRefused):
            pay.finish()

    cancelled(view, pay, succeed)
