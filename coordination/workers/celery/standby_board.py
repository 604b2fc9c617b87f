"""The state that `concord run`, its waiting Celery workers and their standby share.

It is a file without a name, which the processes inherit. It needs no lock, because each flag is one
byte that is only ever set, and only the standby appends. It outlasts a restart of the standby.
"""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import Any, Final

from coordination.workers.heartbeats.types import WaitingWorker

_VARIABLE: Final = "CONCORD_STANDBY"
_PULSE_AT: Final = 0
_FLAGS_AT: Final = 1
_SET: Final = b"\1"


class StandbyBoard:
    """Holds the standby's pulse, two flags for each worker, and the revocations for the workers."""

    def __init__(self, descriptor: int, workers: Sequence[WaitingWorker]) -> None:
        self.descriptor = descriptor
        self.workers = tuple(workers)
        self._released_at = _FLAGS_AT + len(workers)
        self._revocations_at = self._released_at + len(workers)

    @classmethod
    def create(cls, workers: Sequence[WaitingWorker]) -> StandbyBoard:
        """Return a new board, on which every worker waits."""
        if hasattr(os, "memfd_create"):  # a container may have no writable folder
            board = cls(os.memfd_create("concord-standby"), workers)
        else:
            with tempfile.TemporaryFile() as file:
                board = cls(os.dup(file.fileno()), workers)
        os.ftruncate(board.descriptor, board._revocations_at)
        return board

    @classmethod
    def inherited(cls) -> StandbyBoard | None:
        """Return the board that `concord run` gave this process, once. Its children get none."""
        if (text := os.environ.pop(_VARIABLE, None)) is None:
            return None
        data = json.loads(text)
        with suppress(OSError):  # the project's start-up code may have closed the descriptor
            if os.fstat(data["descriptor"]).st_ino == data["inode"]:
                workers = [
                    WaitingWorker(**worker | {"queues": tuple(worker["queues"])})
                    for worker in data["workers"]
                ]
                return cls(data["descriptor"], workers)
        return None

    def environment(self) -> dict[str, str]:
        """Return the variables with which a child that inherits `descriptor` finds the board."""
        data = {
            "descriptor": self.descriptor,
            "inode": os.fstat(self.descriptor).st_ino,
            "workers": [asdict(worker) for worker in self.workers],
        }
        return {_VARIABLE: json.dumps(data)}

    def close(self) -> None:
        """Close this process's descriptor."""
        os.close(self.descriptor)

    def pulse(self) -> int:
        """Return a number that keeps changing while the standby's process runs."""
        return self._read(_PULSE_AT)

    def beat(self) -> None:
        """Change the pulse."""
        os.pwrite(self.descriptor, bytes([(self.pulse() + 1) % 256]), _PULSE_AT)

    def request(self, worker: WaitingWorker) -> None:
        """Request that the worker start."""
        os.pwrite(self.descriptor, _SET, _FLAGS_AT + self.workers.index(worker))

    def is_requested(self, worker: WaitingWorker) -> bool:
        """Return whether the worker must run."""
        return bool(self._read(_FLAGS_AT + self.workers.index(worker)))

    def release(self, worker: WaitingWorker) -> None:
        """End the standby's duty for a worker that has become ready, or has exited."""
        os.pwrite(self.descriptor, _SET, self._released_at + self.workers.index(worker))

    def is_released(self, worker: WaitingWorker) -> bool:
        """Return whether the standby no longer stands in for the worker."""
        return bool(self._read(self._released_at + self.workers.index(worker)))

    def add_revocations(self, revocations: Iterable[object]) -> None:
        """Append JSON values for the starting workers."""
        text = "".join(f"{json.dumps(revocation, default=str)}\n" for revocation in revocations)
        os.pwrite(self.descriptor, text.encode(), os.fstat(self.descriptor).st_size)

    def revocations(self) -> list[Any]:
        """Return the values that have been appended."""
        size = os.fstat(self.descriptor).st_size
        *lines, _incomplete = os.pread(self.descriptor, size, self._revocations_at).split(b"\n")
        return [json.loads(line) for line in lines]

    def _read(self, offset: int) -> int:
        return os.pread(self.descriptor, 1, offset)[0]
