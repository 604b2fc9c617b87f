"""Each process is killed at each failpoint of the outbox, for each kind of task.

A cell's id is `VICTIM-POINT-KIND-THEN`. The process at the point waits there for the kill.
"""

import signal
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import product
from typing import NamedTuple

import pytest

from tests.support.celery_outbox.grid import ENDINGS, KINDS, QUEUE, GridSite, undisturbed
from tests.support.celery_outbox.site import celery_site


class Point(NamedTuple):
    role: str
    failpoint: str


POINTS = {
    "order_committed": Point("caller", "celery.committed"),
    "caller_published": Point("caller", "celery.published"),
    "sweeper_published": Point("sweeper", "celery.published"),
    "claimed": Point("worker", "celery.claimed"),
    "before_commit": Point("worker", "celery.once.before"),
    "replacement_committed": Point("worker", "celery.committed"),
    "after_commit": Point("worker", "celery.once.after"),
    "successor_published": Point("worker", "celery.published"),
    "ran": Point("worker", "celery.ran"),
}
VICTIMS = ("caller", "sweeper", "main", "child")


@dataclass(frozen=True)
class Cell:
    victim: str
    point: str
    kind: str
    then: str

    def __str__(self):
        return "-".join(vars(self).values())

    @property
    def is_possible(self):
        if self.point in ("before_commit", "after_commit"):
            return self.kind == "once" and self.then != "retry"
        if self.point == "replacement_committed":
            return (self.kind, self.then) == ("once", "replacement")
        return self.point != "successor_published" or self.then != "return"

    @property
    def cuts_the_run(self):
        return self.victim in ("main", "child") and POINTS[self.point].role == "worker"


USUAL = [
    Cell("caller", "caller_published", "plain", "return"),
    Cell("main", "after_commit", "once", "replacement"),
    Cell("main", "ran", "once", "retry"),
    Cell("child", "successor_published", "late", "retry"),
]
CELLS = [Cell(*each) for each in product(VICTIMS, POINTS, KINDS, ENDINGS)]
CASES = [
    pytest.param(
        cell, id=str(cell), marks=[pytest.mark.cases(quick="all")] if cell in USUAL else []
    )
    for cell in CELLS
    if cell.is_possible
]


@pytest.fixture(scope="module")
def grid(request, servers):
    with celery_site(request, "redis") as site:
        site.has_failpoints = True
        yield GridSite(site)


@pytest.mark.guarantee(name="celery-outbox")
@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("cell", CASES)
def test_kill_loses_and_doubles_nothing(grid, cell):
    key = grid.new_key()

    kill_at_the_point(grid, cell, key)
    grid.revive()

    assert outcome(grid, cell, key) == expected(cell)


def kill_at_the_point(grid, cell, key):
    with ThreadPoolExecutor(1) as thread:
        try:
            stop_at_the_point(grid, cell, key, thread)
            kill(grid, cell.victim)
            if POINTS[cell.point].role != "worker" and cell.victim == POINTS[cell.point].role:
                let_the_sweeper_send(grid, key)
        finally:
            for process in grid.processes.values():
                process.signal_all(signal.SIGCONT)


def outcome(grid, cell, key):
    """Return the states of the task's messages, and its work, once nothing more can happen."""
    if cell.cuts_the_run and cell.victim == "child":
        grid.site.wait(lambda: has_noticed_the_kill(grid, key), QUEUE)
    states = grid.settled(key, abandoned_run=cell.cuts_the_run)
    if "errbacks" in expected(cell)[1]:
        grid.site.wait(lambda: grid.site.starts(f"{key} errback"))
    return states, grid.work(key)


def stop_at_the_point(grid, cell, key, thread):
    site, point = grid.site, POINTS[cell.point]
    grid.processes["caller"]("1")  # which waits for its start
    if point.role != "worker":  # the message must not run before the kill
        grid.processes["worker"].signal_all(signal.SIGSTOP)
    if point.role == "sweeper":
        site.arm("caller", "celery.committed", action="raise")
    name = QUEUE if point.role == "worker" else point.role
    fired = site.arm(name, point.failpoint, action="kill", signal=signal.SIGSTOP)
    call = thread.submit(site.call, f"order({cell.kind!r}, {key!r}, {cell.then!r})")
    if point.role == "sweeper":
        assert "FailpointRaised" in str(call.exception())
        site.wait(lambda: fired.exists() or grid.hurry(key, "saved"))
    site.wait(lambda: fired.exists() or (call.done() and call.result()))
    site.wait(grid.processes[point.role].is_stopped)


def kill(grid, victim):
    if victim == "child":
        (child,) = grid.processes["worker"].children()
        child.kill()
    else:
        grid.processes["worker" if victim == "main" else victim].kill()


def let_the_sweeper_send(grid, key):
    """Leave a second copy in the broker, if the dead sender had published one."""
    grid.revive()
    grid.site.wait(lambda: grid.states(key) == ["sent"] or grid.hurry(key, "saved"), QUEUE)


def has_noticed_the_kill(grid, key):
    sql = "SELECT 1 FROM concord_celery_message WHERE task_id = %s AND crashes > 0"
    return grid.states(key)[0] != "running" or grid.site.sql(sql, key)


def expected(cell):
    """Return the states of the task's messages, and its work."""
    states, work = undisturbed(cell.kind, cell.then)
    if not cell.cuts_the_run:
        return states, work
    # Celery itself fails an `acks_late` task whose child has died.
    is_repeated = cell.kind == "once" or (cell.kind, cell.victim) == ("late", "main")
    if (cell.victim, cell.point, cell.then) == ("child", "ran", "return") and not is_repeated:
        return states, work  # Celery has stored the success
    if not is_repeated:
        states[0] = "lost"
        if cell.point == "claimed":
            del states[1:]
            work.clear()
        work["errbacks"] = int(cell.victim == "child")
    elif cell.kind == "late" and cell.point != "claimed":
        work.update(["first starts", "first effects"])
    elif cell.point == "before_commit":
        work.update(["first starts"])
    return states, +work
