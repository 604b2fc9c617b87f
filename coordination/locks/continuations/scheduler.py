"""Waits for locks on behalf of Celery tasks (continuations), and starts each task once granted.

Any number of processes may run a scheduler, and each continuation is assigned to one of them at a
time. If that scheduler stops renewing the assignment for a few seconds, another takes over before
the continuation loses its place in the lock's wait queue.
"""

import asyncio
import logging
import math
import secrets
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any

from django.db import connections
from django.db.models import F
from django.db.models.functions import Now

from coordination import conf
from coordination.base.observer.poller import Poller
from coordination.base.observer.polling_loop import DueWork, run_when_due
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.shared_connections import close_idle, shared_connections
from coordination.exceptions import CoordinationError
from coordination.locks.client.call_limits import limits_of
from coordination.locks.client.thread_pool import in_thread
from coordination.locks.client.waiter import waiting
from coordination.locks.continuations import dispatch, repository
from coordination.locks.continuations.enqueue import WAITER_TTL_MS
from coordination.locks.continuations.tables import Continuation
from coordination.locks.continuations.types import ContinuationState
from coordination.locks.core.events import TIMED_OUT
from coordination.locks.core.types import AcquireResult, Blocked, Granted, RequestFinished
from coordination.locks.stores.backends import lock_store
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock, timeouts
from coordination.runtime.process_identity import identity

logger = logging.getLogger(__name__)

CLAIM_INTERVAL_S = 0.5
"""How often a scheduler looks for new continuations to take on.

This must be well below the time in which a waiter must confirm a lock that was handed to it,
because a new continuation may be handed its lock at once.
"""
START_TIMEOUT_S = 60.0
"""How long a task that was granted its lock keeps the lock while no Celery worker starts it."""
HOUSEKEEPING_S = 5.0
PRUNE_S = 3_600.0

Work = Callable[[], Coroutine[Any, Any, None]]


class ContinuationScheduler:
    """Waits for locks on behalf of the Celery tasks (continuations) assigned to this process."""

    def __init__(self) -> None:
        self._name = f"{identity()}:{secrets.token_hex(4)}"
        self._tasks: dict[object, asyncio.Task[None]] = {}
        self._prune_due = 0.0

    def run(self, stop: threading.Event, poller: Poller | None = None) -> None:
        """Wait for locks on behalf of continuations, and start their tasks, until `stop` is set.

        On exit, the continuations keep their places in the locks' wait queues, so that another
        scheduler can take over.
        """
        asyncio.run(self._run(stop, poller))
        close_idle()

    async def _run(self, stop: threading.Event, poller: Poller | None) -> None:
        event_loop = asyncio.get_running_loop()

        def repeat(name: str, work: Work, sql: str, poll_s: float) -> None:
            def step() -> int:
                asyncio.run_coroutine_threadsafe(work(), event_loop).result()
                return 0

            run_when_due(name, step, DueWork(sql=sql, poll_s=poll_s), poller=poller, stop=stop)

        housekeeping_due = repository.HOUSEKEEPING_DUE.format(resend_s=repository.RESEND_S)
        loops = (
            ("Scheduling continuations", self._claim, repository.CLAIM_DUE, CLAIM_INTERVAL_S),
            ("Recovering continuations", self._recover, housekeeping_due, HOUSEKEEPING_S),
        )
        await asyncio.gather(*(asyncio.to_thread(repeat, *each) for each in loops))
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
        release = partial(_in_database, repository.release_claims, self._name)
        await _log_errors("the continuations of this scheduler", release)

    async def _claim(self) -> None:
        claimed = await _in_database(repository.claim, self._name)
        for row in claimed:
            is_granted = row.state == ContinuationState.GRANTED
            handler = _renew_until_started if is_granted else _wait_for_lock
            self._start((row.id, row.attempt), f"continuation {row.id}", partial(handler, row))

    async def _recover(self) -> None:
        for row in await _in_database(repository.unsent, limit=100):
            self._start((row.id, "send"), f"continuation {row.id}", partial(_send, row))
        self._start("dead", "the continuations of dead workers", _requeue_dead)
        if clock.monotonic() >= self._prune_due:
            self._prune_due = clock.monotonic() + PRUNE_S
            await _in_database(repository.prune)

    def _start(self, key: object, what: str, work: Work) -> None:
        """Run `work` unless it is running, without waiting: a silent server must not stop polls."""
        if key not in self._tasks:
            self._tasks[key] = asyncio.create_task(_log_errors(what, work))
            self._tasks[key].add_done_callback(lambda _: self._tasks.pop(key))


async def _wait_for_lock(row: Continuation) -> None:
    """Wait for a lock on behalf of a Celery task, and record the grant or the timeout."""
    store = lock_store(row.store)
    result = await _wait_in_queue(row, store)
    if isinstance(result, Granted):
        granted = ContinuationState.GRANTED
        if await _in_database(repository.transition, row, granted, token=result.token):
            # The lease must not wait for the broker. The copy is safe from a requeue meanwhile.
            what = f"continuation {row.id}"
            steps = partial(_send, copy(row)), partial(_renew_until_started, row)
            await asyncio.gather(*(_log_errors(what, step) for step in steps))
    elif isinstance(result, RequestFinished):
        await _in_database(
            repository.requeue, row, "the lease expired before the scheduler learned of the grant"
        )
    else:
        await _time_out(row, store)


async def _wait_in_queue(row: Continuation, store: LockStore) -> Granted | RequestFinished | None:
    """Wait in the lock's queue on behalf of a Celery task (continuation).

    Return the store's reply once the request is no longer blocked, or None if the wait times out.
    """
    request = row.request()
    left_s = math.inf if row.deadline_at is None else await _in_database(_seconds_left, row)
    until = clock.monotonic() + left_s

    def poll(deadline_ms: int) -> AcquireResult:
        return store.acquire(request, waiter_ttl_ms=WAITER_TTL_MS, deadline_ms=deadline_ms)

    with waiting(store, request, waiter_ttl_ms=WAITER_TTL_MS) as waiter:
        while clock.monotonic() < until:
            result = await limits_of(store).polls.arun(poll, store=store)
            if not isinstance(result, Blocked):
                return result
            sleep_s = waiter.plan_sleep(result, left_s=until - clock.monotonic())
            await waiter.wakeup.wait_async(sleep_s)
    return None


async def _renew_until_started(row: Continuation) -> None:
    """Keep renewing a granted continuation's lease until a worker starts its task.

    If the lease expires, or no worker starts the task within `START_TIMEOUT_S`, requeue the
    continuation.
    """
    store, request = lock_store(row.store), row.request()
    granted_at = clock.monotonic()
    while await _in_database(_is_granted, row):
        (held,) = await in_thread(lambda: store.renew([request]), store=store)
        if held is None:
            await _in_database(
                repository.requeue, row, "the lease expired before a worker started the task"
            )
            return
        if clock.monotonic() - granted_at > START_TIMEOUT_S:
            reason = f"no worker picked up the task within {START_TIMEOUT_S:g} s"
            if await _in_database(repository.requeue, row, reason):
                await in_thread(lambda: store.release(request), store=store)
            return
        await timeouts.sleep(min(row.ttl_ms / 3000, 1.0))


def _is_granted(row: Continuation) -> bool:
    matching = repository.all_rows().filter(
        id=row.id, attempt=row.attempt, state=ContinuationState.GRANTED
    )
    return matching.exists()


async def _time_out(row: Continuation, store: LockStore) -> None:
    # Leave the wait queue first, if the store is reachable: this request id is never used again.
    details = {"reason": TIMED_OUT}
    with suppress(CoordinationError):
        await in_thread(lambda: store.release(row.request(), details=details), store=store)
    if await _in_database(repository.transition, row, ContinuationState.TIMED_OUT):
        await _send(row)


async def _send(row: Continuation) -> None:
    """Send a continuation's message from a thread that may wait for the broker."""

    def publish() -> None:
        try:
            dispatch.publish(row)
        finally:
            connections.close_all()  # those of an eager task or a signal receiver

    await asyncio.get_running_loop().run_in_executor(_SENDER, publish)
    await _in_database(repository.mark_sent, row)


async def _requeue_dead() -> None:
    """Requeue the Celery tasks whose worker died while running them under a lock.

    Such a task is still recorded as running, but no longer holds its lock.
    """
    unreachable: set[str] = set()
    for row in await _in_database(repository.possibly_dead, limit=100):
        if row.store in unreachable:
            continue
        store, request = lock_store(row.store), row.request()
        try:
            info = await in_thread(partial(store.info, request.resource), store=store)
        except CoordinationError:
            unreachable.add(row.store)
            continue
        if all(each.id != request.id for each in info.holders):
            await _in_database(repository.requeue, row, "the worker died or lost its lease")


def _seconds_left(row: Continuation) -> float:
    """Return how long a continuation may still wait, by the clock that set its deadline."""
    rows = repository.all_rows().filter(id=row.id).annotate(left=F("deadline_at") - Now())
    left = rows.values_list("left", flat=True).first()
    return math.inf if left is None else float(left.total_seconds())


async def _log_errors(what: str, work: Work) -> None:
    try:
        await work()
    except (CoordinationError, *DATABASE_ERRORS) as error:
        # A later poll starts the work again.
        logger.warning("Could not process %s; will retry: %s", what, str(error).strip())
    except Exception:
        logger.exception("Could not process %s; will retry.", what)


async def _in_database[**P, T](call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run `call` in the scheduler's database thread, so that it does not block the event loop.

    That thread is the only one of the scheduler that uses a database connection.
    """

    def with_connection() -> T:
        with shared_connections(urgent=True), statement_deadline(conf.current().transactions.using):
            return call(*args, **kwargs)

    return await asyncio.get_running_loop().run_in_executor(_DATABASE, with_connection)


_DATABASE = ThreadPoolExecutor(1, thread_name_prefix="concord-continuations")
_SENDER = ThreadPoolExecutor(1, thread_name_prefix="concord-continuation-sender")
