"""Sends a process's heartbeat and status every one to three seconds."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from threading import Event
from typing import Final

from coordination import runtime
from coordination.exceptions import CoordinationError
from coordination.queues.client.activity import activity
from coordination.queues.core.attempt_history import AttemptHistory
from coordination.queues.core.stall_rules import QueueStall
from coordination.runtime import clock
from coordination.runtime.process_identity import identity
from coordination.runtime.retry import RetryBackoff
from coordination.runtime.shutdown import wait_for_stop
from coordination.workers.heartbeats import report_files
from coordination.workers.heartbeats.key_fingerprints import current_keys, known_keys
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store
from coordination.workers.heartbeats.types import (
    JOBS_MAX,
    ProcessKind,
    ProcessStatus,
    RunningTask,
    SkippedModule,
)

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 2.0
RETRY_AFTER_S, RETRY_AFTER_S_MAX = 0.5, 5.0
"""The pause in heartbeats after the first failed write, and the longest pause after many.

The first pause is short, so that one slow write does not make the process look dead. Later pauses
are longer, so that an unreachable server does not keep blocking the process.
"""


class HeartbeatState:
    """What the consumers and loops of this process share with its heartbeat."""

    def __init__(self) -> None:
        self._reset()
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        self.is_sending = False
        self.has_sent = False
        self.skipped_modules: tuple[SkippedModule, ...] = ()
        self.stalls: dict[str, Sequence[QueueStall]] = {}


local: Final = HeartbeatState()


class ProcessHeartbeat:
    """Writes this process's heartbeat to the heartbeat store under `name`, with the status from
    `report()`.
    """

    def __init__(self, name: str, report: Callable[[], ProcessStatus]) -> None:
        self._name = name
        self._report = report
        self._last: ProcessStatus | None = None
        self._pause = RetryBackoff(RETRY_AFTER_S, RETRY_AFTER_S_MAX)
        self._due_at = 0.0

    def send_if_due(self) -> None:
        """Send one heartbeat, unless the store's interval since the last one has not passed."""
        if clock.monotonic() >= self._due_at:
            self.send()

    def send(self) -> None:
        """Send one heartbeat. Logs errors without raising."""
        if self._pause.is_active:
            return
        if (store := get_heartbeat_store()) is None:
            report_files.save_attempts(activity.histories())
            self._due_at = clock.monotonic() + INTERVAL_S
            return
        try:
            report = replace(self._report(), current_keys=current_keys(), known_keys=known_keys())
            self._last = report
            store.save(self._name, report)
            self._pause.reset()
            self._due_at = clock.monotonic() + store.min_interval_s
        except CoordinationError as error:
            self._pause.begin()
            logger.info("Could not send the heartbeat of %s: %s", self._name, error)
        except Exception:
            self._pause.begin()
            logger.exception("The heartbeat of %s failed; retrying.", self._name)

    def deregister(self, attempts: tuple[AttemptHistory, ...] = ()) -> None:
        """Replace this process's heartbeat with a record of its clean shutdown."""
        if (store := get_heartbeat_store()) is None:
            report_files.save_attempts(attempts)
            return
        if self._last is None:
            return
        try:
            # A Celery worker cannot make a new report once its pool has stopped.
            store.save_shutdown(self._name, replace(self._last, attempts=attempts))
        except CoordinationError as error:
            logger.info("Could not remove the heartbeat of %s: %s", self._name, error)


class _TaskLoad:
    """Counts the running tasks of this process, and their rate between two heartbeats."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._finished = activity.finished
        self._read_at = clock.monotonic()

    def add_to(self, status: ProcessStatus) -> ProcessStatus:
        """Return `status` with the current load."""
        running = activity.running.copy()
        finished = activity.finished
        now = clock.monotonic()
        rate = (finished - self._finished) / max(0.1, now - self._read_at)
        self._finished = finished
        self._read_at = now
        jobs = tuple(
            RunningTask(task=handler.label(delivery), ms=round((now - started_at) * 1000))
            for delivery, (handler, _attempt, started_at, _pool) in list(running.items())[:JOBS_MAX]
        )
        return replace(status, slots=self._slots, busy=len(running), rate=round(rate, 1), jobs=jobs)


def send_heartbeats_until(
    stop: Event,
    kind: ProcessKind,
    *,
    consumes: str = "",
    task_queues: Sequence[str] = (),
    slots: int = 0,
) -> None:
    """Send heartbeats for this process, which runs up to `slots` tasks, until `stop` is set."""
    read_status = status_reader(kind, consumes=consumes, task_queues=task_queues)
    load = _TaskLoad(slots)

    def report() -> ProcessStatus:
        busy = tuple(activity.busy_consumers())
        status = replace(read_status(), attempts=activity.histories(), busy_consumers=busy)
        return load.add_to(status) if slots else status

    heartbeat = ProcessHeartbeat(f"{kind}@{identity()}", report)
    local.is_sending = True
    local.has_sent = True
    try:
        heartbeat.send()
        wait_for_stop(stop, heartbeat.send_if_due)
    finally:
        local.is_sending = False
    heartbeat.deregister(activity.histories())


def status_reader(
    kind: ProcessKind, *, consumes: str = "", task_queues: Sequence[str] = ()
) -> Callable[[], ProcessStatus]:
    """Return a function that reads the status of this process, whose uptime counts from now."""
    started_at = clock.monotonic()

    def report() -> ProcessStatus:
        up_ms = round((clock.monotonic() - started_at) * 1000)
        stalls = [stall for of_queue in local.stalls.copy().values() for stall in of_queue]
        return ProcessStatus(
            kind=kind,
            host=host(),
            pid=os.getpid(),
            up_ms=up_ms,
            consumes=consumes,
            task_queues=tuple(task_queues),
            skipped_modules=local.skipped_modules,
            stalls=tuple(stall for stall in stalls if not stall.postponed),
            postponed=tuple(stall for stall in stalls if stall.postponed),
        )

    return report


def host() -> str:
    """Return the host name of this process."""
    return identity().partition(":")[0]
