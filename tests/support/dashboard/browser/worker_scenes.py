"""Heartbeats of busy workers and of a silent one whose queues have no other worker."""

from collections.abc import Iterator
from contextlib import contextmanager

from coordination.workers.heartbeats.types import ProcessKind, RunningTask
from tests.support.dashboard.workers import forget_workers, tell

_HERE_S = -60
"""Heartbeats are dated a minute ahead, so that they stay fresh on a slow machine."""
_GID = "bank-6b2c51a8-58d5216c3ed103e8"


@contextmanager
def crew() -> Iterator[None]:
    """Register the workers for the duration of the block."""
    forget_workers()
    tell("concord-observe", kind=ProcessKind.OBSERVE, ago_s=_HERE_S)
    tell("concord-sweep", kind=ProcessKind.SWEEP, ago_s=_HERE_S)
    job = RunningTask(task="coordination.branch.prepare", gid=_GID, ms=41)
    tell("prepare@app-1", "bank.prepare", ago_s=_HERE_S, busy=2, rate=212.0, jobs=(job, job))
    long = RunningTask(task="reports.tasks.monthly_statement_of_every_account", ms=192_400)
    tell("call@app-2", "bank.call", "celery", ago_s=_HERE_S, busy=1, rate=0.4, jobs=(long,))
    tell("finish@app-3", "bank.finish", "bank.decide", ago_s=754, busy=1, jobs=(job,))
    try:
        yield
    finally:
        forget_workers()
