"""`get_or_set` without a stampede: of all who miss a value, one computes it.

In one process the first to miss it asks Redis for a lease, and the others wait for him; of the
processes one gets the lease, and the others wait until its value is told. Who reads a value shortly
before its end may compute the next one already, the likelier the longer that takes.

The rules are one generator of steps, which threads and asyncio take each in their way.

Source of the early turn: A. Vattani et al., "Optimal probabilistic cache stampede prevention",
2015.
"""

import asyncio
import inspect
import logging
import math
import random
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future, wait
from contextlib import suppress
from threading import Event
from typing import TYPE_CHECKING, Any, NamedTuple

from coordination import clock, timeouts
from coordination.caches.committing import is_changing
from coordination.caches.near import Held
from coordination.caches.stores.leases import Lease, RedisLeases, Turn
from coordination.caches.stores.redis import ABSENT
from coordination.exceptions import CoordinationError, InvalidArgument

if TYPE_CHECKING:
    from coordination.caches.tiers import Tiers

logger = logging.getLogger(__name__)

LOOK_S = 0.05
"""When to look for a value again that nobody told of."""
COSTS_MAX = 50_000


class Ask(NamedTuple):
    """A call that waits for Redis."""

    call: Callable[[], Any]


class Wait(NamedTuple):
    """Until this is done, or so many seconds."""

    done: "Future[None]"
    seconds: float


class Compute(NamedTuple):
    """Call what the caller gave."""


Steps = Generator[Ask | Wait | Compute, Any, Any]


class Wanted(NamedTuple):
    """What is asked for."""

    name: bytes
    shown: object
    life_ms: int | None
    former: Held | None = None
    """The value that still stands, and is to be replaced early."""


class Flight:
    """One computation of this process, for which others may wait."""

    def __init__(self) -> None:
        """It begins."""
        self.done = promise()
        self.error: Exception | None = None
        self.is_kept = True
        """False: others cannot have what was computed, nor will they if they wait again."""


class Computing:
    """The values of one cache that this process computes just now."""

    def __init__(self, tiers: "Tiers") -> None:
        """None yet."""
        self._tiers = tiers
        self._leases = RedisLeases(tiers.values)
        self._flights: dict[bytes, Flight] = {}
        self._costs: dict[bytes, float] = {}

    def steps(self, wanted: Wanted) -> Steps:
        """How to come by a value: read it, or have it computed."""
        name = wanted.name
        if is_changing(self._tiers, name):
            return (yield Compute())
        held = self._tiers.here(name) or (yield Ask(lambda: self._find(name)))
        if held is None:
            return (yield Compute()) if wanted.life_ms == 0 else (yield from self._miss(wanted))
        if not self._is_due(name, held):
            return self._given(held)
        return (yield from self._miss(wanted._replace(former=held)))

    def _find(self, name: bytes) -> Held | None:
        """The value; None also where this process cannot read it, which is then removed."""
        try:
            return self._tiers.find(name)
        except CoordinationError:
            raise
        except Exception as error:  # whatever the serializer says of other code's value
            if not self._tiers.values.are_computed:
                raise
            logger.warning("%r is computed anew", name, exc_info=error)
            self._tiers.delete_many([name])
            return None

    def _is_due(self, name: bytes, held: Held) -> bool:
        """Whether this reader, by lot, computes the next value before this one ends."""
        cost_s = self._costs.get(name)
        if cost_s is None:
            return False
        uniform = 1.0 - random.random()  # noqa: S311  spreads callers, secures nothing
        return clock.monotonic() - cost_s * math.log(uniform) >= held.expires

    def _miss(self, wanted: Wanted) -> Steps:
        """Of all who do this for one value at once, one computes it."""
        mine = Flight()
        while (flight := self._flights.setdefault(wanted.name, mine)) is not mine:
            if (former := self._former(wanted)) is not None:
                return self._given(former)
            yield Wait(flight.done, self._tiers.options.lease_ms / 1000)
            if flight.error is not None:
                raise flight.error
            # Not what it computed: that may have been changed meanwhile.
            held = yield Ask(lambda: self._find(wanted.name))
            if held is not None:
                return self._given(held)
            if not flight.done.done() or not flight.is_kept:
                return (yield from self._come_by(wanted, Flight()))
        try:
            return (yield from self._come_by(wanted, mine))
        except Exception as error:
            mine.error = error
            raise
        finally:
            del self._flights[wanted.name]
            mine.done.set_result(None)

    def _come_by(self, wanted: Wanted, flight: Flight) -> Steps:
        """Compute it, or wait for another process that does."""
        name, tiers = wanted.name, self._tiers
        number = None if wanted.former is None else wanted.former.number
        while True:
            lease = yield from self._take(name, number)
            if lease.turn in (Turn.COMPUTES, Turn.PASSES):
                flight.is_kept = lease.turn is Turn.COMPUTES
                return (yield from self._compute(wanted, lease.token))
            if (former := self._former(wanted)) is not None:
                return self._given(former)
            if lease.turn is Turn.WAITS:
                told = tiers.near.awaited.setdefault(name, promise())
                yield Wait(told, min(LOOK_S, lease.left_ms / 1000))
                tiers.near.awaited.pop(name, None)
            held = yield Ask(lambda: self._find(name))
            if held is not None:
                return self._given(held)

    def _take(self, name: bytes, former: int | None) -> Steps:
        """Ask for a lease. Who is cancelled meanwhile gives it back, be it there now or later."""
        taken: list[Lease] = []
        cancelled = Event()

        def take() -> Lease:
            lease_ms = self._tiers.options.lease_ms
            taken.append(self._leases.take(name, lease_ms=lease_ms, former=former))
            if cancelled.is_set():
                self._leave(name, taken[0].token)
            return taken[0]

        try:
            return (yield Ask(take))
        except BaseException:
            cancelled.set()
            if taken:
                yield Ask(lambda: self._leave(name, taken[0].token))
            raise

    def _compute(self, wanted: Wanted, token: str) -> Steps:
        name, former = wanted.name, wanted.former
        began = clock.monotonic()
        try:
            value = yield Compute()
        except BaseException as error:
            if token:
                yield Ask(lambda: self._leave(name, token))
            if former is None or not isinstance(error, Exception):
                raise
            logger.warning("the next value of %r could not be computed", name, exc_info=error)
            return self._given(former)
        if len(self._costs) >= COSTS_MAX:
            self._costs.clear()
        self._costs[name] = clock.monotonic() - began
        if token:
            yield Ask(lambda: self._keep(wanted, value, token))
        return value

    def _keep(self, wanted: Wanted, value: Any, token: str) -> None:
        name, former = wanted.name, wanted.former
        try:
            self._tiers.write(
                name,
                value,
                life_ms=wanted.life_ms,
                shown=wanted.shown,
                only_if=ABSENT if former is None else str(former.number),
                lease=token,
            )
        except InvalidArgument:
            # Others would wait for what cannot be written.
            self._leave(name, token)
            raise

    def _leave(self, name: bytes, token: str) -> None:
        try:
            self._leases.leave(name, token)
        except CoordinationError as error:
            logger.warning("the lease of %r ends by itself: %s", name, error)

    def _former(self, wanted: Wanted) -> Held | None:
        """What may be given while somebody else computes: nobody changed it, it only ended."""
        if wanted.former is not None:
            return wanted.former
        spare_s = self._tiers.options.serve_stale_ms / 1000
        return self._tiers.ended(wanted.name, within_s=spare_s) if spare_s else None

    def _given(self, held: Held) -> Any:
        return self._tiers.codec.given(held)


def promise() -> "Future[None]":
    """What somebody will do. Who waits for it cannot cancel it."""
    future: Future[None] = Future()
    future.set_running_or_notify_cancel()
    return future


def compute(steps: Steps, given: Callable[[], Any]) -> Any:
    """Take the steps in this thread."""
    send, answer = steps.send, None
    while True:
        try:
            step = send(answer)
        except StopIteration as end:
            return end.value
        send = steps.send
        try:
            match step:
                case Ask(call):
                    answer = call()
                case Wait(done, seconds):
                    answer = wait([done], seconds)
                case Compute():
                    answer = given()
        except BaseException as error:  # noqa: BLE001  the steps raise it again
            send, answer = steps.throw, error


async def acompute(
    steps: Steps, given: Callable[[], Any], ask: Callable[[Callable[[], Any]], Awaitable[Any]]
) -> Any:
    """Take the steps in the event loop; `ask` runs the calls that wait for Redis."""
    send, answer = steps.send, None
    while True:
        try:
            step = send(answer)
        except StopIteration as end:
            return end.value
        send = steps.send
        try:
            match step:
                case Ask(call):
                    answer = await ask(call)
                case Wait(done, seconds):
                    await _until(done, seconds)
                    answer = None
                case Compute():
                    answer = given()
                    if inspect.isawaitable(answer):
                        answer = await answer
        except BaseException as error:  # noqa: BLE001  the steps raise it again
            send, answer = steps.throw, error


async def _until(future: "Future[None]", seconds: float) -> None:
    waiting = asyncio.wrap_future(future)
    try:
        with suppress(TimeoutError):
            async with timeouts.timeout(seconds):
                await asyncio.wait([waiting])
    finally:
        waiting.cancel()
