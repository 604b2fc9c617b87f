"""Calls in Concord's own threads: with the caller's context, and from asyncio within a deadline.

`bind` and `abind` are the one way to move a call to another thread. The call sees the caller's
context variables and tenant, and afterwards the thread holds neither, nor a pooled connection.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import Context, copy_context
from functools import partial
from typing import Protocol, TypeVar

from asgiref.sync import AsyncToSync, _restore_context, sync_to_async
from django.db import connections

from coordination import runtime, timeouts
from coordination.connections import tenants
from coordination.connections.event_loop import blocks_orm_thread, is_in_request
from coordination.connections.renewing import has_pools, holds_pooled, release_connections
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable

GRACE_S = 0.25
"""How much longer than its deadline a call may take to tell of it."""

T = TypeVar("T")


class Dated(Protocol):
    """A store whose calls end in time."""

    alias: str
    deadline_ms: int


def bind(call: Callable[[], T]) -> Callable[[], T]:
    """Return a function for another thread, which runs `call` once in the caller's context.

    Like a request, it ends by returning that thread's database connections to Django's pool, or
    closing those older than CONN_MAX_AGE. Never run it in a thread that has `atomic()` open.
    """
    return partial(_run_bound, call, copy_context(), tenants.current())


async def abind(call: Callable[[], T]) -> Callable[[], T]:
    """Async twin of `bind`, which also finds the tenant that middleware has selected."""
    return partial(_run_bound, call, copy_context(), await tenants.acurrent())


def bind_worker(serve: Callable[[], T]) -> Callable[[], T]:
    """As `bind`, for a long-lived thread that runs beside the caller and other such threads.

    It does not share the caller's `asgiref.local.Local` values: they include the clients of
    Django's caches, of which some are not thread-safe. Nor is it the caller's Celery task to the
    deadlock detector.
    """
    context = Context()
    for variable, value in copy_context().items():
        if variable.name not in ("asgiref.local", "coordination_tasks"):
            context.run(variable.set, value)
    return partial(_run_bound, serve, context, tenants.current())


def _run_bound(call: Callable[[], T], context: Context, selected: tenants.Tenants) -> T:
    release_connections()  # they may have passed CONN_MAX_AGE while the thread was idle
    try:
        if not tenants.aliases():
            return context.run(_run_with_locals, call, context)
        with tenants.activated(selected):
            return context.run(_run_with_locals, call, context)
    finally:
        release_connections()


def _run_with_locals(call: Callable[[], T], context: Context) -> T:
    # asgiref hides the active language, time zone and other Locals from a thread until told.
    _restore_context(context)
    return call()


class Threads:
    """The threads of one primitive, by store: one that is frozen holds up nobody but its own."""

    def __init__(self, primitive: str, *, of_each: int, needs_tenant: bool = False) -> None:
        """None is started yet.

        Args:
            primitive: names the threads.
            of_each: how many calls of a store run at once.
            needs_tenant: whether the calls run the project's code. Only then does `run` wait for
                the thread of the ORM to learn its tenant.
        """
        self._needs_tenant = needs_tenant
        self._primitive = primitive
        self._of_each = of_each
        self._executors: dict[str, ThreadPoolExecutor] = {}
        runtime.register(after_fork=self._drop_executors, pause=self._shut_down)

    async def run(self, call: Callable[[], T], *, store: Dated, calls: int = 1) -> T:
        """`call()` in a thread, within the deadline of the store, of which it makes so many calls.

        Raises StoreUnavailable when no thread became free in time, OutcomeUnknown when the call
        did not end, and whatever it raises.
        """
        bound = await abind(call) if self._needs_tenant else bind(call)
        running = self.executor(store.alias).submit(bound)
        try:
            async with timeouts.timeout(calls * store.deadline_ms / 1000 + GRACE_S):
                return await asyncio.wrap_future(running)
        except TimeoutError as error:
            if running.cancelled():
                raise StoreUnavailable(
                    f"Store {store.alias!r}: {self._of_each} calls are under way, and none ended "
                    "in time.",
                    store=store.alias,
                ) from error
            if running.done():
                raise  # its own
            raise OutcomeUnknown(
                f"Store {store.alias!r} did not answer in time.", store=store.alias
            ) from error

    def submit(self, call: Callable[[], T], *, store: Dated) -> "Future[T]":
        """Let a thread run it; nobody has to wait."""
        return self.executor(store.alias).submit(bind(call))

    def _drop_executors(self) -> None:
        self._executors.clear()

    def _shut_down(self) -> None:
        while self._executors:
            runtime.start_thread(self._executors.popitem()[1].shutdown, "concord-shutdown")

    def executor(self, alias: str) -> ThreadPoolExecutor:
        """Return the threads of this process for a store."""
        runtime.check_fork()
        if alias not in self._executors:
            name = f"concord-{self._primitive}-{alias}"
            # Two tasks may come here at once only from two event loops.
            self._executors.setdefault(
                alias, ThreadPoolExecutor(self._of_each, thread_name_prefix=name)
            )
        return self._executors[alias]


def has_sync_caller() -> bool:
    """Whether sync code waits for this coroutine, by `async_to_sync`: its `atomic()` may be open.

    Then `sync_to_async` runs a call in that code's thread, within its transaction.
    """
    return getattr(AsyncToSync.executors, "current", None) is not None


async def orm_thread_holds_pooled_connection() -> bool:
    """Return whether the request's own thread has an idle connection of Django's pool.

    A call that needs the database should then run there. If each request kept one connection and
    waited for another, a few concurrent requests would exhaust the pool and wait for each other.
    """
    if not has_pools() or blocks_orm_thread() or not (has_sync_caller() or is_in_request()):
        return False
    try:
        return await sync_to_async(_holds_idle_pooled_connection)()
    except RuntimeError:  # the task has outlived its request, and so that thread
        return False


def _holds_idle_pooled_connection() -> bool:
    own = connections.all(initialized_only=True)
    return any(map(holds_pooled, own)) and not any(each.in_atomic_block for each in own)


def refuse_in_event_loop(verb: str, instead: str) -> None:
    """Raise InvalidArgument in a running event loop, which a call that waits would stop."""
    # Not `get_running_loop`, whose exception where there is none takes longer than all of this.
    if asyncio._get_running_loop() is not None:
        raise InvalidArgument(f"{verb} would stop the running event loop: use {instead} there.")
