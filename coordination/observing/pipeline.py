"""The interface through which a primitive, such as locks, plugs into `manage.py concord observe`.

A primitive supplies a projection, which builds its read models from events, and background loops.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from coordination.observing.polling_loop import PollIntervals, run_loop
from coordination.observing.projections import Projection


class LoopRole(Enum):
    """The job of one background loop in `concord observe`.

    The role decides how often the loop polls, and whether `--once` runs it.
    """

    IMPORTER = auto()
    """Copies events from the stores' own streams into the event log."""
    OBSERVER = auto()
    """Applies the event log to the read models and the feed."""
    SAMPLER = auto()
    """Polls the stores for their current state."""
    AUDITOR = auto()
    """Checks a guarantee and saves a verdict."""
    PRUNER = auto()
    """Deletes history that is past its retention."""
    TRACKER = auto()
    """Opens and closes incidents."""


INTERVALS = {
    LoopRole.IMPORTER: PollIntervals(busy_s=0.01, idle_s=0.15),
    LoopRole.OBSERVER: PollIntervals(busy_s=0.04, idle_s=0.15),
    LoopRole.SAMPLER: PollIntervals(busy_s=0.5, idle_s=0.5),
    LoopRole.AUDITOR: PollIntervals(busy_s=0.05, idle_s=1.0),
    LoopRole.PRUNER: PollIntervals(busy_s=0.2, idle_s=300.0),
    LoopRole.TRACKER: PollIntervals(busy_s=2.0, idle_s=2.0),
}


@dataclass(frozen=True, slots=True)
class ObserverLoop:
    """One thread of the observer process. See `run_loop` for `step` and `periodic`."""

    name: str
    role: LoopRole
    step: Callable[[], int]
    periodic: Callable[[], object] | None = None
    periodic_every_s: float = 1.0

    def make_thread(self, stop: threading.Event) -> threading.Thread:
        """Return an unstarted thread that runs this loop until `stop` is set."""

        def run() -> None:
            run_loop(
                self.name,
                self.step,
                intervals=INTERVALS[self.role],
                stop=stop,
                periodic=self.periodic,
                periodic_every_s=self.periodic_every_s,
            )

        return threading.Thread(target=run, name=self.name)


@dataclass(frozen=True, slots=True, kw_only=True)
class ObserverPipeline:
    """The projection and the background loops that `concord observe` runs for one primitive."""

    make_projection: Callable[[], Projection]
    make_loops: Callable[[str], Sequence[ObserverLoop]]
    """A function that returns the primitive's background loops, and does no I/O.

    Its argument is the alias of the database that holds the event log.
    """
