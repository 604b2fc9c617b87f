"""The interface through which a primitive, such as locks, plugs into `manage.py concord observe`.

A primitive supplies a projection, which builds its read models from events, and background loops.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto

from coordination import conf
from coordination.base.observer.committer import EventCommitter
from coordination.base.observer.idle.rest import Rest
from coordination.base.observer.polling_loop import PollIntervals, run_loop
from coordination.base.observer.projections import Projection
from coordination.base.observer.storage.record_packer import RecordPacker
from coordination.base.observer.work_share import WorkShare


class LoopRole(Enum):
    """The job of one background loop in `concord observe`.

    The role decides how often the loop polls, and whether `--once` runs it.
    """

    IMPORTER = auto()
    """Commits the events of the stores' own streams to the event log, the records and the feed."""
    OBSERVER = auto()
    """Does the same for the event rows that were written directly to the database."""
    SAMPLER = auto()
    """Polls the stores for their current state."""
    AUDITOR = auto()
    """Checks that a guarantee, such as mutual exclusion, was kept, and saves the result."""
    PACKER = auto()
    """Packs new history before its rows pile up."""
    PRUNER = auto()
    """Packs the remaining history, and deletes what is past its retention."""
    TRACKER = auto()
    """Records when each health problem starts and ends, as an `Incident` row."""


INTERVALS = {
    LoopRole.IMPORTER: PollIntervals(busy_s=0.25, idle_s=1.0),
    LoopRole.OBSERVER: PollIntervals(busy_s=0.15, idle_s=0.25),
    LoopRole.SAMPLER: PollIntervals(busy_s=0.5, idle_s=0.5),
    # The step of an auditor, packer or pruner returns 0 as soon as it has caught up.
    LoopRole.AUDITOR: PollIntervals(busy_s=0.0, idle_s=1.0),
    LoopRole.PACKER: PollIntervals(busy_s=0.0, idle_s=1.0),
    LoopRole.PRUNER: PollIntervals(busy_s=0.0, idle_s=300.0),
    LoopRole.TRACKER: PollIntervals(busy_s=2.0, idle_s=2.0),
}
PRUNINGS_PER_HISTORY = 4
"""How often the pruners run at least within the retention period, COORDINATION["HISTORY"]."""


@dataclass(frozen=True, slots=True)
class ObserverLoop:
    """A background loop of `concord observe`, which runs in its own thread.

    `step` does one batch of work and returns how many items it processed. `periodic`, if set, is
    called about once a second. The loop does not pause while `is_behind` returns true.

    After a step without work, `rest` may return a `Rest`. The loop then skips its steps until that
    is over, or one of the SQL values `wakes_on` changes. See `management.observer_pacing`.
    """

    name: str
    role: LoopRole
    step: Callable[[], int]
    periodic: Callable[[], object] | None = None
    is_behind: Callable[[], bool] | None = None
    rest: Callable[[], Rest | None] | None = None
    wakes_on: Sequence[str] = ()

    def make_thread(self, stop: threading.Event) -> threading.Thread:
        """Return an unstarted thread that runs this loop until `stop` is set."""
        intervals = INTERVALS[self.role]
        if self.role is LoopRole.PRUNER:
            pause_s = conf.current().history_days * 86_400 / PRUNINGS_PER_HISTORY
            intervals = replace(intervals, idle_s=min(intervals.idle_s, max(1.0, pause_s)))

        def run() -> None:
            run_loop(
                self.name,
                self.step,
                intervals=intervals,
                stop=stop,
                periodic=self.periodic,
                is_behind=self.is_behind,
            )

        return threading.Thread(target=run, name=self.name)


def packing_loops(name: str, packer: RecordPacker) -> list[ObserverLoop]:
    """Return the loops that pack a table's new records at once, and its other records later."""
    return [
        ObserverLoop(f"{name} packer", LoopRole.PACKER, packer.pack_newest),
        ObserverLoop(f"late {name} packer", LoopRole.PRUNER, packer.pack_all),
    ]


class _SharedJob:
    """Runs the background loop `name` only while it is assigned to this observer process."""

    def __init__(
        self, name: str, make_loops: Callable[[], Sequence[ObserverLoop]], share: WorkShare
    ) -> None:
        self._name, self._make_loops, self._share = name, make_loops, share
        self._loop: ObserverLoop | None = None

    def step(self) -> int:
        if not self._share.has_job(self._name):
            # What the loop remembers would take memory and go stale while another observer works.
            self._loop = None
            return 0
        if self._loop is None:
            self._loop = next(each for each in self._make_loops() if each.name == self._name)
        return self._loop.step()

    def is_behind(self) -> bool:
        loop = self._loop
        return loop is not None and loop.is_behind is not None and loop.is_behind()

    def rest(self) -> Rest | None:
        loop = self._loop
        return None if loop is None or loop.rest is None else loop.rest()


def share_loops(
    make_loops: Callable[[], Sequence[ObserverLoop]], share: WorkShare
) -> list[ObserverLoop]:
    """Wrap the loops of `make_loops`, so that each runs only in the observer it is assigned to.

    `make_loops` is called again whenever this observer takes over a loop, so it must do no I/O.
    """
    loops = []
    for loop in make_loops():
        job = _SharedJob(loop.name, make_loops, share)
        rest = job.rest if loop.rest else None
        loops.append(replace(loop, step=job.step, is_behind=job.is_behind, rest=rest))
    return loops


@dataclass(frozen=True, slots=True, kw_only=True)
class ObserverPipeline:
    """The work that `concord observe` does for one feature, such as locks or queues.

    It consists of a projection, which builds monitoring rows from events, and background loops.
    """

    make_projection: Callable[[], Projection]
    make_loops: Callable[[str], Sequence[ObserverLoop]]
    """A function that returns the loops that only one observer needs to run. It does no I/O.

    Its argument is the alias of the database that holds the event log.
    """
    make_import_loop: Callable[[EventCommitter, WorkShare], ObserverLoop] | None = None
    """A function that returns the loop that imports one observer's share of the stores' streams."""
