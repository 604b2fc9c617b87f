"""A cancelled task never leaves a call running in a thread, and a finished call is not dropped."""

import asyncio
import threading
from importlib.util import find_spec
from types import SimpleNamespace

import pytest

from coordination.connections import thread_pools
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, deadlines, timeouts
from tests.support.environment import missing
from tests.support.waiting import pass_time

STORE = SimpleNamespace(alias="store", deadline_ms=30_000)


class BlockedCall:
    """A call that blocks until the test lets it finish."""

    def __init__(self):
        self.started, self.may_finish = threading.Event(), threading.Event()

    def __call__(self):
        self.started.set()
        assert self.may_finish.wait(30)
        return "result"

    async def start(self, run, **options):
        task = asyncio.create_task(run(self, **options))
        assert await asyncio.to_thread(self.started.wait, 30)
        return task


@pytest.fixture
def pool():
    return thread_pools.StoreThreadPools("test", max_workers=1)


@pytest.fixture(params=["pool", "orm"])
def run(request, pool):
    if request.param == "orm":
        return thread_pools.run_in_orm_thread
    return lambda call, **options: pool.run_until(
        call, alias="store", until=clock.monotonic() + 30, **options
    )


async def cancel_repeatedly(task):
    for _ in range(10):
        task.cancel()
        await asyncio.sleep(0)


async def test_cancelled_task_stops_its_running_call_and_waits_for_it(run):
    call, stopped = BlockedCall(), threading.Event()
    task = await call.start(run, stop=stopped.set)

    await cancel_repeatedly(task)
    seen = task.done(), stopped.is_set()
    call.may_finish.set()
    await asyncio.wait([task])

    assert seen == (False, True)
    assert task.cancelled()


async def test_task_in_a_cancelled_anyio_scope_waits_without_spinning(run, monkeypatch):
    if find_spec("anyio") is None:
        missing("anyio")
    import anyio

    waits = []
    wait = timeouts.wait
    monkeypatch.setattr(timeouts, "wait", lambda *args: waits.append(args) or wait(*args))
    scope = anyio.CancelScope()

    async def run_in_scope(call):
        with scope:
            await run(call)
            pytest.fail("The cancellation was lost.")

    call = BlockedCall()
    task = await call.start(run_in_scope)
    scope.cancel()
    for _ in range(200):
        await asyncio.sleep(0)
    was_waiting = not task.done()
    call.may_finish.set()
    await task

    assert was_waiting
    assert len(waits) <= 3


async def test_call_of_a_cancelled_task_never_starts(run):
    first, ran = BlockedCall(), []
    busy = await first.start(run)
    task = asyncio.create_task(run(lambda: ran.append(True)))
    await asyncio.sleep(0)

    await cancel_repeatedly(task)
    first.may_finish.set()
    await busy
    await run(list)

    assert task.cancelled()
    assert not ran


async def test_cleanup_of_a_cancelled_task_still_starts(pool):
    first, ran = BlockedCall(), []
    busy = await first.start(pool.run, store=STORE)
    task = asyncio.create_task(pool.run(lambda: ran.append(True), store=STORE, is_cleanup=True))
    await asyncio.sleep(0)

    await cancel_repeatedly(task)
    first.may_finish.set()
    await asyncio.wait([busy, task])

    assert task.cancelled()
    assert ran


async def test_call_that_overruns_is_left_and_one_behind_it_never_starts(pool):
    call = BlockedCall()
    task = await call.start(
        pool.run_until, alias="store", until=clock.monotonic() + 0.5, overrun_s=0
    )

    with pytest.raises(StoreUnavailable, match="threads are busy"):
        await pool.run_until(list, alias="store", until=clock.monotonic())
    with pytest.raises(OutcomeUnknown):
        await task
    call.may_finish.set()


async def test_finished_call_returns_its_result_after_the_event_loop_stalled(pool):
    call = BlockedCall()
    task = await call.start(pool.run_until, alias="store", until=clock.monotonic() + 0.3)

    call.may_finish.set()
    pass_time(0.4)

    assert await task == "result"


async def test_call_runs_under_its_deadline(pool):
    assert await pool.run(lambda: deadlines.cap_ms(60_000), store=STORE) < 31_000
