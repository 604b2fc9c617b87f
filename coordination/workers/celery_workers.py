"""Each Celery worker of a project with Concord tells what it does, without Celery's remote control.

That and its events are open to whoever reaches the broker, and many projects run without them.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterable
from typing import Any, Final

from celery.signals import worker_ready, worker_shutdown

from coordination import clock
from coordination.workers.presence import EVERY_S, Presence, host
from coordination.workers.types import Job, Kind, Report

JOBS_MAX: Final = 16
_GID: Final = re.compile(r"'gid': '([a-z0-9-]{1,64})'")


class _Worker:
    """This process's worker, as its consumer knows it."""

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer
        self._began_at = self._told_at = clock.monotonic()
        self._taken = 0
        self.presence = Presence(consumer.hostname, self.report)
        self._timer: Any = None

    def follow(self) -> None:
        """Tell from now on, in the worker's own loop: a thread might hold a lock when it forks."""
        timer = self._consumer.timer
        if self._timer is not None:
            timer.cancel(self._timer)
        self.presence.beat()
        self._timer = timer.call_repeatedly(EVERY_S, self.presence.beat)

    def report(self) -> Report:
        """How it stands."""
        # Not above: the rest of a project need not load the worker.
        from celery.worker import state

        now, taken = clock.monotonic(), state.all_total_count[0]
        rate = (taken - self._taken) / max(0.1, now - self._told_at)
        self._taken, self._told_at = taken, now
        active = list(state.active_requests)
        consumer = self._consumer
        return Report(
            kind=Kind.WORKER,
            host=host(),
            pid=os.getpid(),
            up_ms=round((now - self._began_at) * 1000),
            queues=tuple(consumer.app.amqp.queues.consume_from),
            slots=consumer.pool.num_processes,
            busy=len(active),
            held=max(0, len(state.reserved_requests) - len(active)),
            rate=round(rate, 1),
            jobs=_jobs(active),
        )


def _jobs(active: Iterable[Any]) -> tuple[Job, ...]:
    now = time.time()
    jobs = [
        Job(
            task=request.name,
            gid=found[1] if (found := _GID.search(request.info(safe=True)["kwargs"] or "")) else "",
            ms=max(0, round((now - (request.time_start or now)) * 1000)),
        )
        for request in active
    ]
    return tuple(sorted(jobs, key=lambda job: -job.ms)[:JOBS_MAX])


_worker: _Worker | None = None


@worker_ready.connect(dispatch_uid="coordination.workers")
def _begin(sender: Any, **_: Any) -> None:
    """It is ready again after each loss of its broker, which may have ended the timer."""
    global _worker  # noqa: PLW0603 - a process is one worker
    if _worker is None:
        _worker = _Worker(sender)
    _worker.follow()


@worker_shutdown.connect(dispatch_uid="coordination.workers")
def _end(**_: Any) -> None:
    if _worker is not None:
        _worker.presence.leave()
