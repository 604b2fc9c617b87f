"""Runs blocking calls in Concord's thread pools. A call awaited from asyncio has a deadline.

Always wrap a call with `bind` or `abind` before moving it to another thread. The call then sees the
caller's context variables and django-tenants tenant. Afterwards both are reset, and the thread
returns any pooled database connection.

Async code awaits a thread only through `StoreThreadPools` or `run_in_orm_thread`, because a thread
cannot be cancelled. If the task is cancelled, even repeatedly, a call that has not started never
starts, and a call that has started is awaited to its end before CancelledError propagates. A lock
around the call therefore stays held for as long as the call can still commit.
"""

import asyncio
import math
import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Protocol

from asgiref.sync import AsyncToSync, _restore_context, sync_to_async
from django.db import connections

from coordination import runtime
from coordination.connections.django_db import tenants
from coordination.connections.django_db.async_connection_thread import (
    blocks_orm_thread,
    is_in_request,
)
from coordination.connections.django_db.lifecycle import (
    has_pools,
    holds_pooled,
    release_connections,
)
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, deadlines, timeouts

GRACE_S = 0.25
"""Seconds by which an outer time limit exceeds a call's own, so that the call can time out."""
SYNC_CALLER_WAIT_S = 30
_OVERRUN_S = deadlines.CLEANUP_S + GRACE_S


class StoreWithDeadline(Protocol):
    """A store whose calls have a deadline."""

    alias: str
    deadline_ms: int


def bind[T](call: Callable[[], T]) -> Callable[[], T]:
    """Wrap `call` so that another thread can run it once, with the caller's context and tenant.

    Afterwards the wrapper cleans up as Django does after a request: it returns that thread's
    database connections to Django's pool, or closes those older than CONN_MAX_AGE. Never run the
    wrapper in a thread that has `atomic()` open.
    """
    return partial(_run_bound, call, copy_context(), tenants.current())


async def abind[T](call: Callable[[], T]) -> Callable[[], T]:
    """Async version of `bind`, which also finds the tenant that middleware has selected."""
    return partial(_run_bound, call, copy_context(), await tenants.acurrent())


def bind_worker[T](serve: Callable[[], T]) -> Callable[[], T]:
    """Wrap `serve` so that a long-lived thread can run it with the caller's context and tenant.

    Unlike `bind`, this is for a thread that runs concurrently with the caller.

    The thread does not inherit the caller's `asgiref.local.Local` values, because they include the
    clients of Django's caches, some of which are not thread-safe. The deadlock detector also does
    not count the thread as part of the caller's Celery task.
    """
    context = Context()
    for variable, value in copy_context().items():
        if variable.name not in ("asgiref.local", "coordination_deadline", "coordination_tasks"):
            context.run(variable.set, value)
    return partial(_run_bound, serve, context, tenants.current())


def _run_bound[T](call: Callable[[], T], context: Context, selected: tenants.Tenants) -> T:
    release_connections()  # they may have passed CONN_MAX_AGE while the thread was idle
    try:
        if not tenants.aliases():
            return context.run(_run_with_locals, call, context)
        with tenants.activated(selected):
            return context.run(_run_with_locals, call, context)
    finally:
        release_connections()


def _run_with_locals[T](call: Callable[[], T], context: Context) -> T:
    # asgiref hides the active language, time zone and other Locals from a thread until this call.
    _restore_context(context)
    return call()


class StoreThreadPools:
    """The thread pools that run the blocking calls of one feature, such as locks or counters.

    Each store has its own pool, so that an unresponsive store cannot block calls to other stores.
    """

    def __init__(self, primitive: str, *, max_workers: int, needs_tenant: bool = False) -> None:
        """Store the configuration. Threads are created on first use.

        Args:
            primitive: the feature's name, used in the threads' names.
            max_workers: how many calls to one store run at once.
            needs_tenant: whether the calls run the project's code, and so need the django-tenants
                tenant that middleware selected. Only then does `run` look that tenant up, which
                means waiting for the request's ORM thread.
        """
        self._needs_tenant = needs_tenant
        self._primitive = primitive
        self._max_workers = max_workers
        self._executors: dict[str, ThreadPoolExecutor] = {}
        runtime.register(after_fork=self._drop_executors, pause=self._shut_down)

    async def run[T](
        self,
        call: Callable[[], T],
        *,
        store: StoreWithDeadline,
        calls: int = 1,
        is_cleanup: bool = False,
    ) -> T:
        """Like `run_until`, with time for `calls` requests to the store."""
        until = clock.monotonic() + calls * store.deadline_ms / 1000 + GRACE_S
        return await self.run_until(call, alias=store.alias, until=until, is_cleanup=is_cleanup)

    async def run_until[T](
        self,
        call: Callable[[], T],
        *,
        alias: str,
        until: float,
        stop: Callable[[], object] | None = None,
        is_cleanup: bool = False,
        overrun_s: float = _OVERRUN_S,
    ) -> T:
        """Run the blocking `call` in the thread pool of the store `alias`, and await its result.

        Args:
            call: the blocking function.
            alias: selects the thread pool.
            until: the call's deadline in monotonic seconds, which includes the wait for a thread.
            stop: tells the running call that its caller is leaving. It must not block.
            is_cleanup: whether the call releases something. It then runs even if the task is
                cancelled first, or if a thread becomes free only after `until`.
            overrun_s: how long after `until` to wait for a call that has started.

        Raises StoreUnavailable if no thread became free in time, OutcomeUnknown if the call
        outlasts its deadline and the time for its clean-up, and any error of the call itself.
        """
        if is_cleanup:
            bound = bind(partial(deadlines.run_cleanup, call))
        else:
            call = partial(deadlines.run, call, until=until)
            bound = await abind(call) if self._needs_tenant else bind(call)
        future = self._submit(alias, bound)
        waiter = _FutureWaiter(future)
        try:
            if not await waiter.wait(until):
                if not is_cleanup and future.cancel():
                    raise StoreUnavailable(
                        f"Store {alias!r}: all {self._max_workers} threads are busy with other "
                        "calls, and none became free in time.",
                        store=alias,
                    )
                # Counted from now: what delayed the event loop may also have delayed the call.
                until = clock.monotonic()
                if not await waiter.wait(until + overrun_s):
                    raise OutcomeUnknown(f"Store {alias!r} did not answer in time.", store=alias)
        except BaseException as error:
            if is_cleanup or not future.cancel():
                if stop is not None:
                    stop()
                if not isinstance(error, GeneratorExit):  # a closed coroutine cannot wait
                    await _FutureWaiter(future).outlast(until + overrun_s)
            raise
        return future.result()

    def submit[T](self, call: Callable[[], T], *, store: StoreWithDeadline) -> Future[T]:
        """Run `call` in a thread, without waiting for it."""
        return self._submit(store.alias, bind(call))

    def _submit[T](self, alias: str, call: Callable[[], T]) -> Future[T]:
        try:
            return self.executor(alias).submit(call)
        except RuntimeError as error:
            # Python shuts its pools down when the main thread returns, although others go on.
            if "cannot schedule new futures" not in str(error):
                raise
        future: Future[T] = Future()
        runtime.start_thread(partial(_complete, future, call), f"concord-{self._primitive}-{alias}")
        return future

    def _drop_executors(self) -> None:
        self._executors.clear()

    def _shut_down(self) -> None:
        while self._executors:
            runtime.start_thread(self._executors.popitem()[1].shutdown, "concord-shutdown")

    def executor(self, alias: str) -> ThreadPoolExecutor:
        """Return this process's thread pool for a store."""
        runtime.check_fork()
        if alias not in self._executors:
            name = f"concord-{self._primitive}-{alias}"
            # Two event loops in different threads can get here at the same time.
            self._executors.setdefault(
                alias, ThreadPoolExecutor(self._max_workers, thread_name_prefix=name)
            )
        return self._executors[alias]


def _complete[T](future: Future[T], call: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(call())
        except BaseException as error:  # noqa: BLE001 - the caller gets it
            future.set_exception(error)


async def run_in_orm_thread[T](
    call: Callable[[], T], *, stop: Callable[[], object] | None = None
) -> T:
    """Like `sync_to_async(call)()`, but a cancelled task waits for the call if it has started.

    `stop` tells the running call that its caller is leaving. It must not block.
    """
    ended: Future[None] = Future()

    def run() -> Any:
        if not ended.set_running_or_notify_cancel():
            return None
        try:
            return call()
        finally:
            ended.set_result(None)

    try:
        result: T = await sync_to_async(run)()
    except BaseException as error:
        if not ended.cancel() and not ended.done():
            if stop is not None:
                stop()
            if not isinstance(error, GeneratorExit):
                await _FutureWaiter(ended).outlast(math.inf)
        raise
    return result


class _FutureWaiter:
    """Lets an asyncio task wait for a thread's future, which it never cancels."""

    def __init__(self, future: Future[Any]) -> None:
        self._future = future
        loop, event = asyncio.get_running_loop(), asyncio.Event()
        self._event = event

        def notify(_: object) -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(event.set)

        future.add_done_callback(notify)

    async def wait(self, until: float) -> bool:
        """Wait for the future until the monotonic time `until`. Return whether it is done."""
        await timeouts.wait(self._event, until - clock.monotonic())
        return self._future.done()

    async def outlast(self, until: float) -> None:
        """Like `wait`, but delay a cancellation until the wait is over."""
        cancelled = None
        while not self._future.done() and clock.monotonic() < until:
            try:
                with nullcontext() if cancelled is None else _anyio_shield():
                    await self.wait(until)
            except asyncio.CancelledError as error:
                cancelled = error
        if cancelled is not None:
            raise cancelled


def _anyio_shield() -> AbstractContextManager[object]:
    """Shield a wait from anyio's cancel scopes, which cancel a task on every pass of the loop."""
    cancel_scope = getattr(sys.modules.get("anyio"), "CancelScope", None)
    return nullcontext() if cancel_scope is None else cancel_scope(shield=True)


def has_sync_caller() -> bool:
    """Return whether sync code is waiting for this coroutine through `async_to_sync`.

    If so, that sync code may have `atomic()` open, and a `sync_to_async` call from this coroutine
    would run in the same thread and transaction.
    """
    return getattr(AsyncToSync.executors, "current", None) is not None


def call_in_sync_caller[T](call: Callable[[], T]) -> T:
    """Run `call` in the thread whose transaction this code is in, and block until it has ended.

    That is this thread, unless it runs an event loop for which sync code waits.
    """
    if asyncio._get_running_loop() is None or not has_sync_caller():
        return call()
    try:
        future: Future[T] = AsyncToSync.executors.current.submit(call)
    except RuntimeError:  # the coroutine has outlived that code
        return call()
    # The thread may be in another call, which waits for this event loop.
    if not wait([future], timeout=SYNC_CALLER_WAIT_S).done and future.cancel():
        raise StoreUnavailable(
            f"The thread that has this coroutine's transaction stayed busy for "
            f"{SYNC_CALLER_WAIT_S} s. Make the call through sync_to_async()."
        )
    return future.result()


async def orm_thread_holds_pooled_connection() -> bool:
    """Return whether the request's ORM thread holds an idle connection from Django's pool.

    The ORM thread is the one in which `sync_to_async` runs the request's queries. If it holds a
    connection, a call that needs the database should run there too. In another thread the call
    would wait for a second connection, so a few concurrent requests could exhaust the pool and
    deadlock.
    """
    if not has_pools() or blocks_orm_thread() or not (has_sync_caller() or is_in_request()):
        return False
    try:
        return await sync_to_async(_holds_idle_pooled_connection)()
    except RuntimeError:  # the task has outlived its request and that request's thread
        return False


def _holds_idle_pooled_connection() -> bool:
    own = connections.all(initialized_only=True)
    return not any(each.in_atomic_block for each in own) and any(map(holds_pooled, own))


def require_no_event_loop(operation: str, instead: str) -> None:
    """Raise InvalidArgument inside a running event loop, which a blocking call would stall."""
    # Not `get_running_loop`: without a loop, its exception costs more than this whole function.
    if asyncio._get_running_loop() is not None:
        raise InvalidArgument(
            f"{operation} would block the running event loop. In async code, use {instead} instead."
        )
