"""Decides when each loop of a running observer steps, rechecks its stores, or sleeps."""

from __future__ import annotations

import math
import threading
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.idle.resting_loops import OngoingRest, RestingLoops
from coordination.base.observer.pipeline import INTERVALS, LoopRole, ObserverLoop
from coordination.base.observer.polling_loop import (
    OUTAGE_ERRORS,
    PollIntervals,
    run_loop,
    run_poller,
)
from coordination.runtime import clock

VIEWED_INTERVALS = INTERVALS | {
    LoopRole.IMPORTER: PollIntervals(busy_s=0.01, idle_s=0.1),
    LoopRole.OBSERVER: PollIntervals(busy_s=0.01, idle_s=0.25),
}
"""The pauses while a viewer is connected. Small batches cost more CPU for each event."""
RECHECK_SHARE = 0.1
"""A viewer makes a loop recheck its stores more often only within this share of its time."""
PERIODIC_S = 1.0
SLEEP_MAX_S = 0.5
"""How often a sleeping loop makes sure, without I/O, that the poller still works."""
UNVIEWED_PAUSE_MAX_S = 1.0
UNVIEWED_GROWTH = 1.5
UNVIEWED_EVENTS = 100
"""A batch of this size is neither sampled nor shortened for the feed."""


def unviewed_pause_s(last_pause_s: float, *, events: int) -> float:
    """Return the observer's pause after a batch while no page is open.

    Under a steady load the pause grows, but only while the batches stay too small to lose detail.
    """
    pause_s = last_pause_s * min(UNVIEWED_GROWTH, UNVIEWED_EVENTS / events)
    return max(INTERVALS[LoopRole.OBSERVER].busy_s, min(pause_s, UNVIEWED_PAUSE_MAX_S))


class PacedLoop:
    """Runs the steps of `loop`, except while it rests."""

    def __init__(self, loop: ObserverLoop, resting: RestingLoops) -> None:
        self._loop = loop
        self._resting = resting
        self.subscription = resting.subscribe(loop.wakes_on)
        self._value: object = None
        self._changed_at = self._periodic_at = clock.monotonic()
        self._pause_s = 0.0

    def step(self) -> int:
        """Run one step and return its result, or return 0 if the loop can go on resting."""
        loop, subscription = self._loop, self.subscription
        intervals = (VIEWED_INTERVALS if self._resting.has_viewer else INTERVALS)[loop.role]
        last_pause_s = self._pause_s
        self._pause_s = intervals.after_idle_step(last_pause_s)
        subscription.is_asleep = True
        if self._keeps_resting():
            return 0
        subscription.is_asleep, subscription.ongoing, value = False, None, subscription.value
        try:
            done = loop.step()
        except CursorMoved:
            self._run_periodic()
            raise
        is_maintained, now = self._run_periodic(), clock.monotonic()
        has_worked = done and loop.role is not LoopRole.SAMPLER  # which also reads unchanged state
        if has_worked or value != self._value:
            self._changed_at, self._value = now, value
        if loop.is_behind is not None and loop.is_behind():
            self._pause_s = 0.0
        elif has_worked and loop.role is LoopRole.OBSERVER and not self._resting.has_viewer:
            self._pause_s = unviewed_pause_s(last_pause_s, events=done)
        elif has_worked:
            self._pause_s = intervals.busy_s
        elif is_maintained and loop.rest is not None and (rest := loop.rest()) is not None:
            ends_at = now + rest.length_s(now - self._changed_at)
            recheck_at = now + rest.recheck_s if rest.is_unchanged else math.inf
            subscription.ongoing = OngoingRest(rest, value, ends_at, recheck_at)
        return done

    def due_in(self) -> float:
        """Return the seconds until the next call of `step`."""
        ongoing = self.subscription.ongoing
        if ongoing is None or not self.subscription.is_asleep:
            return self._pause_s
        return min(SLEEP_MAX_S, min(ongoing.ends_at, ongoing.recheck_at) - clock.monotonic())

    def _run_periodic(self) -> bool:
        """Do the loop's periodic work. Return False if that has to wait for a later step."""
        if self._loop.periodic is not None:
            if clock.monotonic() < self._periodic_at:
                return False
            self._loop.periodic()
            self._periodic_at = clock.monotonic() + PERIODIC_S
        return True

    def _keeps_resting(self) -> bool:
        ongoing, started = self.subscription.valid_rest(), clock.monotonic()
        if ongoing is None or self._resting.poller.is_late:
            return False
        rest, at = ongoing.rest, self._resting.polled_at
        if rest.is_unchanged is None or started < ongoing.recheck_at:
            return True
        with suppress(*OUTAGE_ERRORS):  # The step meets the outage too, and reports it.
            if rest.is_unchanged(at):
                now = clock.monotonic()
                fair_s = min(INTERVALS[self._loop.role].idle_s, (now - started) / RECHECK_SHARE)
                next_at = now + max(rest.recheck_s, self._pause_s, fair_s)
                self.subscription.ongoing = ongoing._replace(recheck_at=next_at, rechecked=at)
                return True
        self._changed_at = clock.monotonic()
        return False


def make_threads(
    loops: Sequence[ObserverLoop], resting: RestingLoops, stop: threading.Event
) -> list[threading.Thread]:
    """Return the unstarted threads that run `loops` and their poller until `stop` is set."""
    run = partial(
        run_loop,
        intervals=PollIntervals(busy_s=math.inf, idle_s=math.inf),
        stop=stop,
        is_urgent=lambda: resting.has_viewer,
    )
    targets = []
    for loop in loops:
        if loop.rest is not None:
            paced = PacedLoop(loop, resting)
            wakeup = paced.subscription.wakeup
            targets.append(partial(run, loop.name, paced.step, due_in=paced.due_in, wakeup=wakeup))
    threads = [threading.Thread(target=each, name=each.args[0]) for each in targets]
    threads.append(threading.Thread(target=run_poller, args=(resting.poller, stop), name="poller"))
    return threads + [loop.make_thread(stop) for loop in loops if loop.rest is None]
