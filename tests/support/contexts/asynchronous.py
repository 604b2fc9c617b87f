"""The contexts of async code in the test's own process."""

import asyncio
import threading
from contextlib import suppress
from functools import partial

from asgiref.sync import async_to_sync, sync_to_async
from django.db.transaction import atomic
from django.http import StreamingHttpResponse

from tests.support.contexts import web
from tests.support.contexts.programs import TRANSACTION, acall, call, recording, transact
from tests.support.threads import disconnected
from tests.support.waiting import DEADLINE_S


def view(program, site, *, transaction=None):
    asyncio.run(web.serve_asgi(partial(acall, program, transaction)))


def view_under_wsgi(program, site):
    web.serve_wsgi(partial(acall, program), url="/async")


def streaming_response(program, site):
    async def content():
        yield b"before"
        await acall(program)
        yield b"after"

    async def respond():
        return StreamingHttpResponse(content())

    asyncio.run(web.serve_asgi(respond))


async def in_task(program):
    await asyncio.create_task(sync_to_async(transact)(program))


async def in_gather(program):
    await asyncio.gather(sync_to_async(transact)(program), asyncio.sleep(0))


async def in_thread(program):
    await to_thread(partial(transact, program))


async def to_thread(function):
    await asyncio.to_thread(disconnected, function)


async def to_sync(function):
    await sync_to_async(function)()


def from_sync_code(program, site):
    async_to_sync(acall)(program)


def from_sync_transaction(program, site):
    """Open the transaction in synchronous code, which calls `ainside` through `async_to_sync`."""

    def transaction(program):
        with recording(program, TRANSACTION), atomic():
            async_to_sync(program.ainside)()

    call(program, transaction)


def long_lived_loop(program, site):
    """Run the program as a task of one event loop that outlasts it."""
    site.loop.run_until_complete(acall(program))


class AbandonedThread:
    """Runs a transaction whose code waits until the view that started it has ended."""

    def __init__(self, program, *, begins_late):
        self.program = program
        self.begins_late = begins_late
        self.loop = asyncio.get_running_loop()
        self.has_started = asyncio.Event()
        self.has_ended = asyncio.Event()
        self.view_has_ended = threading.Event()

    def run(self):
        try:
            if self.begins_late:
                self._wait_for_view()
            with suppress(Exception), recording(self.program, TRANSACTION), atomic():
                if not self.begins_late:
                    self._wait_for_view()
                self.program.inside()
        finally:
            self.loop.call_soon_threadsafe(self.has_ended.set)

    def _wait_for_view(self):
        self.loop.call_soon_threadsafe(self.has_started.set)
        assert self.view_has_ended.wait(DEADLINE_S)


def abandoned(program, site, *, ending, through=to_sync, begins_late=False):
    """Let a view end while its thread goes on. The thread's code runs only after that.

    The thread has then entered `atomic()`, unless it `begins_late`.
    """

    async def serve():
        thread = AbandonedThread(program, begins_late=begins_late)

        async def view():
            try:
                await ending(program, partial(through, thread.run), thread)
            finally:
                thread.view_has_ended.set()
            await thread.has_ended.wait()  # keeps the request's connections open

        await web.serve_asgi(view, disconnect=thread.has_started if ending is cancel else None)
        await asyncio.wait_for(thread.has_ended.wait(), DEADLINE_S)

    asyncio.run(serve())


async def cancel(program, work, thread):
    """Wait for the thread until the client disconnects."""
    await acall(program, lambda _: work())


async def time_out(program, work, thread):
    """Let a timeout around the whole program expire."""
    with suppress(TimeoutError):
        async with asyncio.timeout(None) as limit:
            expiry = asyncio.create_task(_expire(limit, thread))
            await acall(program, lambda _: work())
    await expiry


async def _expire(limit, thread):
    await thread.has_started.wait()
    limit.reschedule(0)


async def catch_timeout(program, work, thread):
    """Catch the TimeoutError of `wait_for()`, so that `aoutside` ends normally."""

    async def transaction(_):
        task = asyncio.create_task(work())
        await thread.has_started.wait()
        with suppress(TimeoutError):
            await asyncio.wait_for(task, 0.001)

    await acall(program, transaction)


async def fail_sibling(program, work, thread):
    """Let another branch of `gather()` raise, which does not cancel the thread's branch."""

    async def fail():
        await thread.has_started.wait()
        raise ZeroDivisionError

    with suppress(ZeroDivisionError):
        await acall(program, lambda _: asyncio.gather(work(), fail()))


async def leave_task(program, work, thread):
    """Start a background task, and return without waiting for it."""

    async def transaction(_):
        thread.task = asyncio.create_task(work())  # the loop keeps only a weak reference
        await thread.has_started.wait()

    await acall(program, transaction)
