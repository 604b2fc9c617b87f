"""A wait that is interrupted or cancelled leaves nothing held or queued."""

import asyncio
import sys
from itertools import count

import pytest

from coordination.locks.client import acquisition
from coordination.locks.client.deadlock_detector import deadlock_detector
from coordination.locks.client.heartbeat import heartbeat_of
from coordination.locks.core.types import Granted
from tests.support.locks.store_requests import held
from tests.support.waiting import DEADLINE_S, until

TTL_S = 10 * DEADLINE_S


class Interrupted(BaseException):
    """Stands for an exception from a signal handler."""


@pytest.fixture(autouse=True)
def generous_cancel_deadline(monkeypatch):
    monkeypatch.setattr(acquisition, "CANCEL_DEADLINE_MS", DEADLINE_S * 1000)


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
    interruptions = []  # their tracebacks keep the garbage collector from cleaning up
    for line in count():
        holder = made(ttl=TTL_S)
        held(holder.acquire(wait=0))
        try:
            grant = acquire_with_interruption(made(ttl=TTL_S), holder, at_line=line)
        except Interrupted as error:
            interruptions.append(error)
        else:
            break
        info = holder.info()
        assert (info.holders, info.waiters) == ((), ()), line
        assert_no_longer_monitored(store, holder.resource)

    held(grant).release()
    assert len(interruptions) > 10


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
