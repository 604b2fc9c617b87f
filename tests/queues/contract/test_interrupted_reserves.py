"""A `reserve` that is interrupted or cancelled keeps no message."""

import asyncio

import pytest

from coordination.queues.client import acknowledgements
from coordination.runtime import deadlines
from tests.support.runtime.interrupted_calls import Interrupted, cancel_until_done
from tests.support.waiting import DEADLINE_S


@pytest.fixture(autouse=True)
def generous_cleanup(monkeypatch):
    monkeypatch.setattr(deadlines, "CLEANUP_S", DEADLINE_S)


def assert_still_on_first_attempt(q):
    (message,) = q.reserve(wait=DEADLINE_S)
    assert message.attempts == 1


@pytest.mark.guarantee(name="deadlines-and-cancellation")
@pytest.mark.parametrize("using", ["redis"], indirect=True)
def test_signal_before_the_reply_is_read(made, store, monkeypatch):
    q, reserve = made(visibility=600), store.reserve
    q.publish("job")

    def interrupted(*args, **options):
        result = reserve(*args, **options)
        if result.messages:
            monkeypatch.setattr(store, "reserve", reserve)
            raise Interrupted
        return result

    monkeypatch.setattr(store, "reserve", interrupted)
    with pytest.raises(Interrupted):
        q.reserve(wait=DEADLINE_S)

    assert_still_on_first_attempt(q)


@pytest.mark.guarantee(name="deadlines-and-cancellation")
@pytest.mark.parametrize("using", ["redis"], indirect=True)
async def test_task_cancelled_while_it_confirms_the_leases(made, monkeypatch):
    q, loop, confirming = made(visibility=600), asyncio.get_running_loop(), asyncio.Event()
    await q.apublish("job")

    def extend(*_, **__):
        loop.call_soon_threadsafe(task.cancel)
        loop.call_soon_threadsafe(confirming.set)

    monkeypatch.setattr(acknowledgements, "extend", extend)
    task = asyncio.create_task(q.areserve(op_id="once"))
    await confirming.wait()
    await cancel_until_done(task)

    await asyncio.to_thread(assert_still_on_first_attempt, q)
