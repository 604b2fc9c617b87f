"""`async with` keeps its lock for the transactions of its synchronous caller and of its threads."""

import asyncio
import contextvars
import threading
from contextlib import nullcontext, suppress

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.auth.models import Group
from django.db import connections
from django.db.transaction import atomic

from coordination import CommitRefused, LockLost, LockTimeout, lock, multilock, semaphore
from tests.support.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.cases(oldest=1)]


def in_transaction(coroutine_function):
    with atomic():
        return async_to_sync(coroutine_function)()


@pytest.mark.cases(ci=2)
@pytest.mark.parametrize("kind", ["lock", "reentrant", "multilock", "semaphore"])
def test_tasks_of_one_transaction_take_turns(kind, made, name, using):
    make = {
        "lock": lambda: made(wait=60),
        "reentrant": lambda: made(wait=60, reentrant=True),
        "multilock": lambda: multilock(name, f"{name}:other", using=using, wait=60),
        "semaphore": lambda: semaphore(name, 1, using=using, wait=60),
    }[kind]

    async def allocate():
        async with make():
            await Group.objects.acreate(name=str(await Group.objects.acount()))

    async def allocate_all():
        await asyncio.gather(*(allocate() for _ in range(20)))

    Group.objects.all().delete()  # `migrate` creates Concord's own
    with atomic():
        async_to_sync(allocate_all)()
        assert make().acquire(wait=0) is None

    assert Group.objects.count() == 20
    assert make().acquire(wait=0)


@pytest.mark.cases(ci=1, of="using")
def test_tasks_of_one_transaction_use_all_permits(name, using):
    async def work(together):
        async with semaphore(name, 3, using=using, wait=60):
            await together.wait()

    async def work_in_threes():
        together = asyncio.Barrier(3)
        await asyncio.gather(*(work(together) for _ in range(9)))

    in_transaction(work_in_threes)

    assert not semaphore(name, 3, using=using).info().holders


@pytest.mark.cases(ci=1, of="using")
def test_task_times_out_while_its_sibling_has_the_lock(made):
    async def try_briefly():
        async with made(wait=0.1):
            pass

    async def work():
        async with made():
            with pytest.raises(LockTimeout):
                await asyncio.create_task(try_briefly())

    in_transaction(work)

    assert not made().info().holders


@pytest.mark.cases(ci=1, of="using")
def test_transactions_lock_is_upgraded_and_borrowed(made):
    async def work():
        async with made(shared=True):
            pass
        async with made(wait=5) as exclusive:
            pass
        borrowed = await made(wait=5).aacquire()
        await borrowed.arelease()
        return exclusive.token, borrowed.token

    first, second = in_transaction(work)

    assert first == second
    assert not made().info().holders


@pytest.mark.cases(ci=1, of="using")
def test_transaction_that_async_code_has_opened_keeps_the_lock(made):
    block = atomic()

    async def work():
        await sync_to_async(block.__enter__)()
        async with made():
            pass
        holders = (await sync_to_async(made().info)()).holders
        await sync_to_async(block.__exit__)(None, None, None)
        return holders

    assert async_to_sync(work)()
    assert not made().info().holders


class SlowWriter:
    """A thread's work, which waits for the test before or in its transaction."""

    def __init__(self, *, begins_late):
        self.begins_late = begins_late
        self.is_waiting = threading.Event()
        self.may_go_on = threading.Event()
        self.result = None

    def __call__(self):
        try:
            self._pause(self.begins_late)
            with atomic():
                self._pause(not self.begins_late)
                Group.objects.create(name="row")
            self.result = "committed"
        except CommitRefused:
            self.result = "refused"
        finally:
            connections.close_all()

    def _pause(self, is_due):
        if is_due:
            self.is_waiting.set()
            assert self.may_go_on.wait(60)

    async def start(self):
        task = asyncio.create_task(sync_to_async(self, thread_sensitive=False)())
        await asyncio.to_thread(self.is_waiting.wait, 60)
        return task

    async def finish(self):
        self.may_go_on.set()
        return await asyncio.to_thread(until, lambda: self.result)


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize(
    ("ending", "result"),
    [
        ("normal", "committed"),
        (ZeroDivisionError, "refused"),
        ("lost", "refused"),
        ("caught", "committed"),
        (TimeoutError, "refused"),
    ],
)
async def test_transaction_that_begins_after_the_release(ending, result, made, name, using):
    writer = SlowWriter(begins_late=True)

    with suppress(TimeoutError, ZeroDivisionError, LockLost):
        async with made():
            task = await writer.start()
            if ending == "caught":
                with suppress(TimeoutError):
                    await asyncio.wait_for(task, 0)
            elif ending == "lost":
                await sync_to_async(lock.force_release)(name, using=using, actor="ada", reason="-")
            elif ending != "normal":
                raise ending

    assert await writer.finish() == result


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize(
    ("ending", "own_lock", "result"),
    [
        (ZeroDivisionError, None, "committed"),
        (TimeoutError, None, "refused"),
        (TimeoutError, "in_task", "committed"),
        (TimeoutError, "in_thread", "committed"),
    ],
)
async def test_background_task_that_begins_its_work_later(ending, own_lock, result, made):
    writer = SlowWriter(begins_late=True)
    writer.may_go_on.set()

    def write():
        with made() if own_lock == "in_thread" else nullcontext():
            writer()

    async def work():
        await is_released.wait()
        async with made() if own_lock == "in_task" else nullcontext():
            await sync_to_async(write, thread_sensitive=False)()

    is_released = asyncio.Event()
    with suppress(ending):
        async with made():
            task = asyncio.create_task(work())
            raise ending
    is_released.set()
    await task

    assert writer.result == result


@pytest.mark.cases(ci=1, of="using")
async def test_abandoned_thread_is_refused_under_another_lock(made, name, using):
    writer = SlowWriter(begins_late=True)

    def write():
        writer._pause(is_due=True)
        with lock(f"{name}:other", using=using):
            writer()

    with suppress(TimeoutError):
        async with made():
            task = asyncio.create_task(sync_to_async(write, thread_sensitive=False)())
            await asyncio.to_thread(writer.is_waiting.wait, 60)
            raise TimeoutError

    assert await writer.finish() == "refused"
    await task


@pytest.mark.cases(ci=1, of="using")
async def test_caller_waits_for_the_transaction_that_it_has_left_behind(made):
    writer = SlowWriter(begins_late=False)
    async with made():
        task = await writer.start()

    with pytest.raises(LockTimeout):  # and not Deadlock
        async with made(wait=4):
            pass

    assert await writer.finish() == "committed"
    await task
    async with made(wait=0):
        pass


@pytest.mark.cases(ci=1, of="using")
async def test_refused_background_task_is_told_a_remedy_that_works(made):
    def write(name):
        try:
            with atomic():
                Group.objects.create(name=name)
        finally:
            connections.close_all()

    async def work(name):
        await is_released.wait()
        await sync_to_async(write, thread_sensitive=False)(name)

    is_released = asyncio.Event()
    with suppress(TimeoutError):
        async with made():
            inside = asyncio.create_task(work("inside"))
            apart = asyncio.create_task(work("apart"), context=contextvars.Context())
            raise TimeoutError
    is_released.set()

    with pytest.raises(CommitRefused, match=r"create_task\(.*context=contextvars\.Context\(\)\)"):
        await inside
    await apart  # which is not refused
