"""A wait that is interrupted or cancelled leaves nothing held or queued."""

import asyncio
import sys
from itertools import count

import pytest

from coordination import locked, locks, multilock, runtime
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.locks.client import acquisition
from coordination.locks.client.deadlock_detector import deadlock_detector
from coordination.locks.client.heartbeat import heartbeat_of
from coordination.locks.core.types import Granted
from coordination.runtime import deadlines, waits
from tests.support.locks.store_requests import held
from tests.support.runtime.interrupted_calls import Interrupted, cancel_until_done, interruptions
from tests.support.waiting import DEADLINE_S, until

TTL_S = 10 * DEADLINE_S


@pytest.fixture(autouse=True)
def generous_cancel_deadline(monkeypatch):
    monkeypatch.setattr(waits, "CLEANUP_MS", DEADLINE_S * 1000)
    monkeypatch.setattr(deadlines, "CLEANUP_S", DEADLINE_S)


def refuse(*_, **__):
    raise StoreUnavailable("refused")


def assert_no_longer_monitored(store, resource):
    assert resource not in heartbeat_of(store, waiter_ttl_ms=acquisition.WAITER_TTL_MS)._resources
    assert not deadlock_detector._waiters


def acquire_with_interruption(waiter, holder, *, at_line):
    """Release `holder` when `waiter` starts to wait, and raise at the wait loop's nth line."""
    lines, previous, own_steps = count(), sys.gettrace(), []

    def trace(frame, event, _argument):
        if frame.f_code is acquisition._run_steps.__code__:
            own_steps[:] = [frame.f_locals["steps"]]
        # The garbage collector also enters `wait_steps`, to close an earlier wait's generator.
        elif not own_steps or frame is not own_steps[0].gi_frame:
            return None
        if holder.grant is not None:
            holder.release()
        if event == "line" and next(lines) == at_line:
            raise Interrupted
        return trace

    sys.settrace(trace)
    try:
        return waiter.acquire(wait=DEADLINE_S)
    finally:
        sys.settrace(previous)


def test_exception_at_any_line_of_the_wait_loop(made, store):
    errors = []  # their tracebacks keep the garbage collector from cleaning up
    for line in count():
        holder = made(ttl=TTL_S)
        held(holder.acquire(wait=0))
        try:
            grant = acquire_with_interruption(made(ttl=TTL_S), holder, at_line=line)
        except Interrupted as error:
            errors.append(error)
        else:
            break
        info = holder.info()
        assert (info.holders, info.waiters) == ((), ()), line
        assert_no_longer_monitored(store, holder.resource)

    held(grant).release()
    assert len(errors) > 10


@pytest.mark.guarantee(name="deadlines-and-cancellation")
async def test_task_cancelled_just_after_its_poll_was_granted(made, store, monkeypatch):
    holder, loop, acquire = made(ttl=TTL_S), asyncio.get_running_loop(), store.acquire
    held(await holder.aacquire())

    def cancel_if_granted(*args, **options):
        reply = acquire(*args, **options)
        if isinstance(reply, Granted):
            loop.call_soon_threadsafe(waiter.cancel)
        return reply

    monkeypatch.setattr(store, "acquire", cancel_if_granted)
    waiter = asyncio.create_task(made(ttl=TTL_S).aacquire(wait=DEADLINE_S))
    await asyncio.to_thread(until, lambda: holder.info().waiters)
    await holder.arelease()

    with pytest.raises(asyncio.CancelledError):
        await waiter
    assert_no_longer_monitored(store, holder.resource)
    await asyncio.to_thread(until, lambda: not holder.info().holders)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("using", ["redis"], indirect=True)
@pytest.mark.parametrize("form", ["with", "decorator", "multilock"])
def test_exception_at_any_point_of_a_locked_block(made, name, using, form):
    one, options = made(wait=0), {"wait": 0, "using": using}

    def block():
        with one if form == "with" else multilock(name, f"{name}:2", **options):
            pass

    call = locked(name, **options)(list) if form == "decorator" else block
    call()
    for error in interruptions(call, locks, runtime):
        assert one.info().holders == (), error


@pytest.mark.cases(ci=1, of="using")
async def test_task_cancelled_repeatedly_has_left_the_queue_and_released_its_locks(
    made, name, using
):
    first, busy = made(), multilock(f"{name}:2", using=using)
    grant = held(await busy.aacquire())
    waiter = asyncio.create_task(multilock(name, f"{name}:2", using=using, wait=60).aacquire())
    await asyncio.to_thread(until, lambda: busy._locks[0].info().waiters)

    await cancel_until_done(waiter)

    assert first.info().holders == busy._locks[0].info().waiters == ()
    await grant.arelease()


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize("how", ["exit", "release"])
async def test_release_of_a_cancelled_task_is_finished(made, name, using, how):
    both = multilock(name, f"{name}:2", using=using)
    grant = await both.__aenter__()
    task = asyncio.create_task(
        both.__aexit__(None, None, None) if how == "exit" else grant.arelease()
    )
    await asyncio.sleep(0)

    await cancel_until_done(task)

    assert [each.released for each in grant.grants] == [True, True]


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize("is_async", [False, True])
def test_grant_whose_reply_was_lost_is_released_after_the_outage(
    made, store, monkeypatch, is_async
):
    one, acquire = made(ttl=TTL_S, wait=0), store.acquire

    def lose_reply(*args, **options):
        acquire(*args, **options)
        raise OutcomeUnknown("no reply")

    monkeypatch.setattr(store, "acquire", lose_reply)
    monkeypatch.setattr(store, "release", refuse)
    with pytest.raises(OutcomeUnknown):
        asyncio.run(one.aacquire()) if is_async else one.acquire()
    assert one.info().holders
    monkeypatch.undo()

    until(lambda: not one.info().holders)


@pytest.mark.cases(ci=1, of="using")
def test_partial_release_of_a_multilock_can_be_repeated(name, using, store, monkeypatch):
    grant, release = held(multilock(name, f"{name}:2", using=using).acquire()), store.release

    def refuse_first_lock(request, **options):
        return (refuse if request.name == name else release)(request, **options)

    monkeypatch.setattr(store, "release", refuse_first_lock)
    with pytest.raises(OutcomeUnknown):
        grant.release()
    monkeypatch.undo()

    grant.release()
