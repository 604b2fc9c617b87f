"""Waiting for a lock: in the store's queue, woken when it is handed over, looking again besides.

A wake-up may be lost and a holder may die without a word, so a waiter asks again when the present
lease ends, and often enough to keep its place. It outlasts a store that is away for a while, since
it has time; who comes meanwhile is told at once.
"""

import logging
import math
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace

from coordination import clock
from coordination.connections import tracing
from coordination.connections.tracing import Span
from coordination.exceptions import (
    CoordinationError,
    Deadlock,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.locks.deadlocks import Deadlocked
from coordination.locks.store import LockStore
from coordination.locks.taken import Asked, Taken
from coordination.locks.types import Answer, Held, Over, Request, Resource, Waiting
from coordination.locks.watch import process_watch
from coordination.repeating import repeated

logger = logging.getLogger(__name__)

LOOK_S = 1.2
"""How often a waiter looks without being woken: sooner than a lock handed to it goes on."""
STAY_MS = 8_000
"""How long the store keeps its place meanwhile: one that does not ask again is dead."""
GIVE_UP_MS = 250
"""How long leaving the queue may take; a place nobody keeps runs out by itself."""
LOOK_LATER_S = 0.01
"""How long after the end of a lease it is asked for, so that it has ended by then."""
AWAY_S = 30.0
"""How long a waiter outlasts a store that is away: a restart, a failover. No wait is a hang."""
AWAY_LOOK_MS = 250
"""How often it looks then whether the store is back."""


def never() -> bool:
    """Who waits does so to the end."""
    return False


def take(
    store: LockStore,
    request: Request,
    *,
    wait_s: float | None,
    given_up: Callable[[], bool] = never,
    renewed: bool = False,
) -> Taken | None:
    """Have the lock; None: busy.

    `wait_s` None waits for ever, 0 not at all; `given_up` is looked at as often as the lock. Only
    who renews it (`renewed`) may have it before the store answered that it knows of this.
    Raises StoreUnavailable or OutcomeUnknown: at once, or, once it waits, as `Outage` says.
    """
    if sys.is_finalizing():
        wait_s = 0  # no thread is there to wake it, and to start one would never end
    until = math.inf if wait_s is None else clock.monotonic() + wait_s
    sent_at = clock.monotonic()
    try:
        answer = current(ask(store, request, stay_ms=STAY_MS if wait_s != 0 else 0), request, store)
        if isinstance(answer, Held):
            return Taken(answer, sent_at)
        if answer.place is None:
            return None
        asked = Asked(answer, sent_at)
        with traced(store, request):
            return _wait(store, request, asked, until=until, given_up=given_up, renewed=renewed)
    except InvalidArgument:
        raise  # the store has refused it, and knows nothing of it
    except BaseException as error:
        # Whatever ends this early, nobody is there to have what is granted after it.
        give_up(store, request, error)
        raise


class Outage:
    """How long a store has been away from one waiter."""

    def __init__(self, resource: Resource, *, until: float) -> None:
        """`until`: monotonic, the end of its wait."""
        self._resource = resource
        self._until = until
        self._over_at: float | None = None

    def bear(self, error: CoordinationError, answer: Waiting) -> Waiting:
        """The last answer, to ask again soon; raises the error when there is no time for that."""
        now = clock.monotonic()
        if self._over_at is None:
            self._over_at = min(self._until, now + AWAY_S)
            logger.warning("%s is waited for, its store is away: %s", self._resource, error)
        if now >= self._over_at:
            raise error
        return replace(answer, look_again_ms=AWAY_LOOK_MS)

    @property
    def lasts(self) -> bool:
        """Whether it has not answered since: another server may, by another clock."""
        return self._over_at is not None

    def end(self) -> None:
        """It has answered."""
        self._over_at = None


def ask(store: LockStore, request: Request, *, stay_ms: int) -> Answer:
    """`store.acquire`, once more when its reply was lost: the id gets the first answer again."""
    return repeated(
        lambda deadline_ms: store.acquire(request, stay_ms=stay_ms, deadline_ms=deadline_ms),
        deadline_ms=store.deadline_ms,
    )


def current(answer: Answer, request: Request, store: LockStore) -> Held | Waiting:
    """How it stands. Raises OutcomeUnknown when this call had it, and has it no longer."""
    if isinstance(answer, Over):
        raise OutcomeUnknown(
            f"{request.resource}: this call had it for a while, and its answer came too late.",
            name=request.name,
            store=store.alias,
        )
    return answer


def traced(store: LockStore, request: Request) -> AbstractContextManager[Span | None]:
    """A wait is a part of the span in which it is waited, if one is recorded."""
    if not tracing.traceparent():
        return nullcontext()
    told = {"concord.lock": str(request.resource), "concord.store": store.alias}
    return tracing.ending(tracing.start("concord.lock.wait", told))


def give_up(store: LockStore, request: Request, why: BaseException | None = None) -> None:
    """Leave the queue, and give back what was handed over meanwhile; errors are logged."""
    said = {"deadlock": {"cycle": why.cycle}} if isinstance(why, Deadlock) else {}
    try:
        store.release(request, said=said, deadline_ms=GIVE_UP_MS)
    except CoordinationError as error:
        logger.warning("%s: the place in its queue runs out: %s", request.resource, error)


def deadlock(found: Deadlocked, request: Request) -> Deadlock:
    """What the victim raises."""
    return Deadlock(
        f"{request.resource} cannot be had: {found.told()}. The youngest gives way.",
        name=request.name,
        store=found.victim.store,
        cycle=found.as_json(),
    )


def _wait(
    store: LockStore,
    request: Request,
    asked: Asked,
    *,
    until: float,
    given_up: Callable[[], bool],
    renewed: bool,
) -> Taken | None:
    outage = Outage(request.resource, until=until)
    # What was handed over before it hung there rings it, too.
    with store.bell(request) as bell, process_watch.over(request, bell) as watched:
        while clock.monotonic() < until and not given_up():
            ends_s = asked.answer.look_again_ms / 1000 + LOOK_LATER_S
            bell.wait(max(0.0, min(until - clock.monotonic(), ends_s, LOOK_S)))
            if renewed and not outage.lasts and (taken := bell.claim(asked)) is not None:
                return taken
            sent_at = clock.monotonic()
            try:
                told = ask(store, request, stay_ms=STAY_MS)
            except (StoreUnavailable, OutcomeUnknown) as error:
                asked = asked._replace(answer=outage.bear(error, asked.answer))
                continue
            outage.end()
            answer = current(told, request, store)
            if isinstance(answer, Held):
                return Taken(answer, sent_at)
            if watched.deadlocked is not None:
                raise deadlock(watched.deadlocked, request)
            asked = Asked(answer, sent_at)
    give_up(store, request)
    return None
