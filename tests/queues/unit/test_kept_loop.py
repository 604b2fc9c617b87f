"""Async handlers share a loop, but nothing that one leaves behind reaches the next."""

import asyncio
import gc
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context

import pytest
from asgiref.sync import async_to_sync, sync_to_async

from coordination.queues.client.interruption import AttemptInterruption
from tests.support.waiting import apass_time, until

pytestmark = pytest.mark.cases(oldest="all")

tenant = ContextVar("tenant", default=None)


def handle(function):
    return copy_context().run(AttemptInterruption().call_async, function)


async def where():
    return asyncio.get_running_loop(), threading.current_thread()


def test_handlers_share_a_loop_and_its_thread_but_no_context():
    async def usual():
        tenant.set("first")
        async with asyncio.timeout(60):
            await asyncio.gather(apass_time(0.001), asyncio.sleep(0))
        assert await sync_to_async(threading.current_thread)() is threading.main_thread()
        return await where()

    async def read():
        return tenant.get()

    assert handle(usual) == handle(usual)
    assert handle(read) is None


@pytest.mark.parametrize("kind", ["task", "timer", "callback", "socket", "generator", "thread"])
def test_what_a_handler_leaves_behind_ends_with_it(kind):
    ended, kept = [], []
    ours, theirs = socket.socketpair()

    async def generate():
        try:
            yield
            await asyncio.Event().wait()
        finally:
            await sync_to_async(ended.append)(kind)

    async def consume():
        async for _ in generate():
            pass

    async def leave():
        loop = asyncio.get_running_loop()

        def again():
            loop.call_soon(again)

        match kind:
            case "task":
                kept.append(loop.create_task(consume()))
                await asyncio.sleep(0)
            case "timer":
                loop.call_later(60, print)
            case "callback":
                again()
            case "socket":
                loop.add_reader(ours, print)
            case "generator":
                kept.append(generate())
                await anext(kept[0])
            case "thread":
                await asyncio.to_thread(int)
        return loop

    with ours, theirs:
        assert handle(leave).is_closed()
    assert ended == ([kind] if kind in ("task", "generator") else [])
    assert not handle(where)[0].is_closed()


def test_async_to_sync_works_inside_and_after_a_handler():
    async def nest():
        await sync_to_async(async_to_sync(where))()
        return await where()

    in_a_new_loop = async_to_sync(where, force_new_loop=True)

    async def nest_in_a_new_loop():
        return await sync_to_async(in_a_new_loop)()

    kept = handle(nest)

    assert async_to_sync(where)() != kept
    assert handle(nest_in_a_new_loop) != kept


def test_loop_and_its_thread_end_with_the_worker():
    with ThreadPoolExecutor(1) as worker:
        loop, thread = worker.submit(handle, where).result()
    gc.collect()

    until(lambda: loop.is_closed() and not thread.is_alive())
