"""Locks from asyncio: calls run in threads, and all tasks wait on their process's one listener.

A store's call is short and has a deadline; the wait between two calls may be long, and holds no
thread.
"""

import logging
import math
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from coordination import clock
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.locks.store import LockStore
from coordination.locks.taken import Taken
from coordination.locks.types import Answer, Held, Request, Waiting
from coordination.locks.waiting import (
    LOOK_LATER_S,
    LOOK_S,
    STAY_MS,
    Outage,
    ask,
    current,
    deadlock,
    give_up,
    traced,
)
from coordination.locks.watch import process_watch
from coordination.threads import Threads

logger = logging.getLogger(__name__)

T = TypeVar("T")

_threads = Threads("locks", of_each=32)


async def in_thread(call: Callable[[], T], *, store: LockStore) -> T:
    """`call()` in a thread; raises as `Threads.run`."""
    return await _threads.run(call, store=store)


async def take(store: LockStore, request: Request, *, wait_s: float | None) -> Taken | None:
    """As `waiting.take`; a task that is cancelled leaves no grant behind."""
    until = math.inf if wait_s is None else clock.monotonic() + wait_s
    try:
        sent_at = clock.monotonic()
        stay_ms = STAY_MS if wait_s != 0 else 0
        answer = current(await _ask(store, request, stay_ms=stay_ms), request, store)
        if isinstance(answer, Held):
            return Taken(answer, sent_at)
        if answer.place is None:
            return None
        with traced(store, request):
            return await _wait(store, request, answer, until=until)
    except InvalidArgument:
        raise  # the store has refused it, and knows nothing of it
    except BaseException as error:
        # Also while the call is still under way: a copy of it that comes later is not granted.
        _threads.submit(partial(give_up, store, request, error), store=store)
        raise


async def _wait(
    store: LockStore, request: Request, answer: Waiting, *, until: float
) -> Taken | None:
    outage = Outage(request.resource, until=until)
    with store.bell(request) as bell, process_watch.over(request, bell) as watched:
        while clock.monotonic() < until:
            ends_s = answer.look_again_ms / 1000 + LOOK_LATER_S
            await bell.heard(max(0.0, min(until - clock.monotonic(), ends_s, LOOK_S)))
            sent_at = clock.monotonic()
            try:
                told = await _ask(store, request, stay_ms=STAY_MS)
            except (StoreUnavailable, OutcomeUnknown) as error:
                answer = outage.bear(error, answer)
                continue
            outage.end()
            asked = current(told, request, store)
            if isinstance(asked, Held):
                return Taken(asked, sent_at)
            if watched.deadlocked is not None:
                raise deadlock(watched.deadlocked, request)
            answer = asked
    await in_thread(lambda: give_up(store, request), store=store)
    return None


async def _ask(store: LockStore, request: Request, *, stay_ms: int) -> Answer:
    return await in_thread(lambda: ask(store, request, stay_ms=stay_ms), store=store)
