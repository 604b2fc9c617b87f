"""Makes each Celery worker send heartbeats, without using Celery's remote control or events.

Those two Celery features are open to any client of the broker, and many projects disable them.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterable
from typing import Any, Final

from celery.signals import worker_ready, worker_shutdown

from coordination import conf
from coordination.connections.celery import compat as celery_compat
from coordination.runtime import clock
from coordination.workers.heartbeats.sender import INTERVAL_S, ProcessHeartbeat, host
from coordination.workers.heartbeats.types import JOBS_MAX, ProcessKind, ProcessStatus, RunningTask

_GID: Final = re.compile(r"'gid': '([a-z0-9_-]{1,64})'")


class _CeleryWorkerReporter:
    """Reports the status of this process's Celery worker."""

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer
        self._started_at = self._reported_at = clock.monotonic()
        self._accepted = 0
        self.heartbeat = ProcessHeartbeat(_unique_name(consumer.hostname), self.report)

    def report(self) -> ProcessStatus:
        """Return the worker's current status."""
        # Imported here so that processes other than workers do not load it.
        from celery.worker import state

        now, accepted = clock.monotonic(), state.all_total_count[0]
        rate = (accepted - self._accepted) / max(0.1, now - self._reported_at)
        self._accepted, self._reported_at = accepted, now
        active = list(state.active_requests)
        consumer = self._consumer
        return ProcessStatus(
            kind=ProcessKind.WORKER,
            host=host(),
            pid=os.getpid(),
            up_ms=round((now - self._started_at) * 1000),
            queues=tuple(consumer.app.amqp.queues.consume_from),
            slots=consumer.pool.num_processes,
            busy=len(active),
            held=max(0, len(state.reserved_requests) - len(active)),
            rate=round(rate, 1),
            jobs=_jobs(active),
            claims_messages=True,
            announces_queues=bool(conf.current().celery_outbox),
        )


def _unique_name(hostname: str) -> str:
    """Return the worker's name, with the process id appended if it is Celery's default name.

    The default, `celery@<host>`, is the same for all workers on a machine.
    """
    return f"{hostname}:{os.getpid()}" if hostname.startswith("celery@") else hostname


def _jobs(active: Iterable[Any]) -> tuple[RunningTask, ...]:
    now = time.time()
    jobs = [
        RunningTask(
            task=request.name,
            gid=match[1] if (match := _GID.search(request.info(safe=True)["kwargs"] or "")) else "",
            ms=max(0, round((now - (request.time_start or now)) * 1000)),
        )
        for request in active
    ]
    return tuple(sorted(jobs, key=lambda job: -job.ms)[:JOBS_MAX])


_worker: _CeleryWorkerReporter | None = None


@worker_ready.connect(dispatch_uid="coordination.workers")
def _on_worker_ready(sender: Any, **_: Any) -> None:
    """Start sending heartbeats on a timer in the Celery worker's event loop.

    A thread would go on sending them while the loop is stuck and the worker takes no task.
    """
    global _worker  # noqa: PLW0603 - a process runs only one worker
    _worker = _CeleryWorkerReporter(sender)
    celery_compat.call_repeatedly(sender, INTERVAL_S, _worker.heartbeat.send)


@worker_shutdown.connect(dispatch_uid="coordination.workers")
def _on_worker_shutdown(**_: Any) -> None:
    if _worker is not None:
        _worker.heartbeat.deregister()
