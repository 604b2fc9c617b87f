"""Holds back the Celery workers that have no work, until their standby requests them."""

import math
from collections.abc import Mapping
from typing import Final

from coordination.runtime import clock
from coordination.workers.celery.standby_board import StandbyBoard
from coordination.workers.heartbeats.types import WaitingWorker
from coordination.workers.supervisor.output import LogRelay
from coordination.workers.supervisor.supervision import FIRST_DELAY_S, SupervisedProcess

FROZEN_S: Final = 5.0
"""How long the standby's pulse may stop. The workers then start before they count as missing."""
ABSENT_S: Final = 60.0
"""The same, while the standby's process starts or restarts, and may have to load the project."""
CRASH_LOOP_DELAY_S: Final = 4 * FIRST_DELAY_S
"""The restart delay after the third early exit in a row. Such a process may never read a queue."""


class OnDemandWorkers:
    """The supervisor's side of the standby, which runs in the child process `host`."""

    def __init__(
        self,
        workers: Mapping[WaitingWorker, SupervisedProcess],
        host: SupervisedProcess,
        logs: LogRelay,
    ) -> None:
        self._workers = workers
        self._host = host
        self._logs = logs
        self._board = StandbyBoard.create(list(workers))
        self._pulse = self._board.pulse()
        self._pulse_at = clock.monotonic()
        for child in (host, *workers.values()):
            child.variables = self._board.environment()
            child.descriptors = (self._board.descriptor,)
        for child in workers.values():
            child.start_at = math.inf

    def update(self) -> None:
        """Let the requested workers start. Start all of them if their queues are not watched."""
        fault = self._host_fault()
        for worker, child in self._workers.items():
            if child.start_at != math.inf:
                if child.process is None and child.started_at:
                    self._board.release(worker)  # health must report it if it cannot start
            elif self._board.is_requested(worker):
                child.start_at = 0.0
            elif fault is not None:
                self._logs.log(f"starting {child.name}, because {self._host.name} {fault}")
                self._board.request(worker)

    def close(self) -> None:
        """Release the board."""
        self._board.close()

    def _host_fault(self) -> str | None:
        if self._host.delay_s >= CRASH_LOOP_DELAY_S:
            return "keeps exiting"
        return None if self._has_pulse() else "does not respond"

    def _has_pulse(self) -> bool:
        now = clock.monotonic()
        if (pulse := self._board.pulse()) != self._pulse:
            self._pulse = pulse
            self._pulse_at = now
        has_begun = self._host.process is not None and self._pulse_at > self._host.started_at
        return now - self._pulse_at < (FROZEN_S if has_begun else ABSENT_S)
