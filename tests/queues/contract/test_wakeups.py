"""A waiting consumer is notified of new messages instead of polling for them."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from coordination.exceptions import InvalidArgument
from coordination.queues.api import Queue
from coordination.queues.core.types import Capability
from tests.support.queues.consumption import balanced, one
from tests.support.waiting import apass_time, pass_time, until

ALSO_ON_CLUSTER = True

SOON_S = 20
"""Shorter than any poll under `without_polling`, so only a notification can explain it."""
LONG_WAIT_S = 40
"""A waiter polls when its wait ends, so the wait must be longer than `SOON_S`."""


@pytest.fixture
def without_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make waiters poll only once a minute."""
    monkeypatch.setattr("coordination.queues.client.reservation.POLL_INTERVAL_S", 60)
    monkeypatch.setattr("coordination.queues.client.reservation.WAITER_TTL_MS", 180_000)
    monkeypatch.setattr("coordination.queues.stores.rabbitmq.store.POLL_AFTER_MS", 60_000)


@pytest.mark.usefixtures("without_polling")
def test_waiter_is_woken_by_publish(q: Queue, threads: ThreadPoolExecutor) -> None:
    q.publish("warm")
    one(q).ack()
    for n in range(3):
        waiting = threads.submit(q.reserve, wait=LONG_WAIT_S)
        until(waiting.running)
        q.publish(n)
        (message,) = waiting.result(SOON_S)
        assert message.body == n
        message.ack()


def test_each_of_several_waiters_gets_a_message(q: Queue, threads: ThreadPoolExecutor) -> None:
    waiting = [threads.submit(q.reserve, wait=20) for _ in range(4)]
    q.publish_many(range(4))
    found = [message for each in waiting for message in each.result(timeout=20)]
    assert sorted(message.body for message in found) == [0, 1, 2, 3]
    q.ack(found)
    balanced(q)


@pytest.mark.usefixtures("without_polling")
def test_wait_times_out(q: Queue, threads: ThreadPoolExecutor) -> None:
    begun = time.monotonic()
    assert threads.submit(q.reserve, wait=0.2).result(SOON_S) == []
    assert time.monotonic() - begun >= 0.2


def test_consume_releases_unyielded_messages_and_ends_when_idle(q: Queue) -> None:
    q.publish_many(range(5))
    for message in q.consume(batch=3, wait=0):
        message.ack()
        if message.body == 3:
            break
    assert q.stats().in_flight == 0
    (left,) = q.reserve()
    assert (left.body, left.attempts) == (4, 1)
    left.ack()
    assert list(q.consume(wait=0.05)) == []
    balanced(q)


@pytest.mark.cases(ci=1)
def test_consume_counts_no_attempt_for_expired_prefetched_messages(
    made: Callable[..., Queue],
) -> None:
    q = made(visibility=0.3, max_attempts=1)
    q.publish_many(range(3))
    done: list[object] = []
    for message in q.consume(batch=3, wait=0):
        done.append(message.body)
        message.ack()
        pass_time(0.4)
    assert sorted(done, key=str) == [0, 1, 2]
    assert q.stats().dead == 0
    balanced(q)


async def test_async_publish_reserve_and_settle(q: Queue) -> None:
    waiting = asyncio.create_task(q.areserve(wait=20))
    await asyncio.sleep(0)
    id_ = await q.apublish({"n": 1}, headers={"h": 1})
    (message,) = await waiting
    assert (message.id, message.body) == (id_, {"n": 1})
    await message.anack(delay=0)
    (again,) = await q.areserve(wait=20)
    await again.aack()
    await q.apublish_many(["a", "b"])
    first, second = await q.areserve(batch=2)
    await first.areject()
    if Capability.EXTEND in q.store.capabilities:
        await second.aextend(20)
    await second.aack()


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("without_polling")
async def test_cancelled_waiters_do_not_swallow_notifications(
    q: Queue, threads: ThreadPoolExecutor
) -> None:
    await q.apublish("warm")
    await q.aack(await q.areserve(wait=10))
    given_up = [asyncio.create_task(q.areserve(wait=60)) for _ in range(4)]
    await apass_time(0.3)
    for each in given_up:
        each.cancel()
    await asyncio.gather(*given_up, return_exceptions=True)

    def waits() -> None:
        (message,) = q.reserve(wait=LONG_WAIT_S)
        message.ack()

    for n in range(3):
        waiting = threads.submit(waits)
        await apass_time(0.3)  # let it start waiting
        await q.apublish(n)
        await asyncio.wait_for(asyncio.wrap_future(waiting), SOON_S)


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("without_polling")
async def test_cancelled_waiter_passes_its_notification_on(q: Queue) -> None:
    await q.apublish("warm")
    await q.aack(await q.areserve(wait=10))
    first = asyncio.create_task(q.areserve(wait=60))
    await apass_time(0.3)
    second = asyncio.create_task(q.areserve(wait=60))
    await apass_time(0.2)
    publishing = asyncio.create_task(q.apublish("x"))
    # Cancel at once: the first waiter may already have been notified.
    first.cancel()
    await publishing
    (message,) = await asyncio.wait_for(second, SOON_S)
    await message.aack()


async def test_cancelled_reserve_releases_its_messages(q: Queue) -> None:
    bodies = set(range(20))
    await q.apublish_many(bodies)
    acked = set[int]()
    for n in range(20):
        task = asyncio.create_task(q.areserve())
        await apass_time(0.0004 * n)
        task.cancel()
        with suppress(asyncio.CancelledError):
            taken = await task
            await q.aack(taken)
            acked |= {message.body for message in taken}
    while acked != bodies:
        # The wait is shorter than the lease, so the message must have been released.
        (message,) = await q.areserve(wait=20)
        await message.aack()
        assert message.attempts == 1
        acked.add(message.body)


async def test_blocking_wait_in_event_loop_is_rejected(q: Queue) -> None:
    with pytest.raises(InvalidArgument, match="areserve"):
        q.reserve(wait=1)
    with pytest.raises(InvalidArgument, match="areserve"):
        next(q.consume())
