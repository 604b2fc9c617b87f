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
    """Applies logged events to the monitoring tables, and to the dashboard's feed of changes."""
    SAMPLER = auto()
    """Polls the stores for their current state."""
    AUDITOR = auto()
    """Checks that a guarantee, such as mutual exclusion, was kept, and saves the result."""
    PRUNER = auto()
    """Deletes history that is past its retention."""
    TRACKER = auto()
    """Records when each health problem starts and ends, as an `Incident` row."""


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
    """A background loop of `concord observe`, which runs in its own thread.

    `step` does one batch of work and returns how many items it processed. `periodic`, if set, is
    called at regular intervals, whether or not there is work.
    """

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
    """The work that `concord observe` does for one feature, such as locks or queues.

    It consists of a projection, which builds monitoring rows from events, and background loops.
    """

    make_projection: Callable[[], Projection]
    make_loops: Callable[[str], Sequence[ObserverLoop]]
    """A function that returns the background loops for one feature, such as locks. It does no I/O.

    Its argument is the alias of the database that holds the event log.
    """
