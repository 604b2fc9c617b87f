"""The status that a process sends with its heartbeat. Field names are stored JSON keys."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any, Final

from coordination.kernel.storage_format import FORMAT, UNNUMBERED
from coordination.queues.core.attempt_history import AttemptHistory, known_fields
from coordination.queues.core.stall_rules import BusyConsumer, QueueStall

SILENT_MS: Final = 10_000
"""A process without a heartbeat for this long may be dead."""
JOBS_MAX: Final = 16


class ProcessKind(StrEnum):
    """The type of a process, named after the command that started it."""

    WORKER = "worker"
    OBSERVE = "observe"
    SWEEP = "sweep"
    FLUSH = "flush"
    PERFORM = "perform"
    CONSUME = "consume"


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingWorker:
    """A Celery worker that starts only when its first task arrives."""

    name: str
    queues: tuple[str, ...]
    slots: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningTask:
    """A task that a worker is running."""

    task: str
    gid: str = ""
    """The id of the distributed transaction that the task belongs to, if any."""
    ms: int = 0
    """How long the task has been running."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SkippedModule:
    """A module whose periodic tasks or consumers a process has not loaded."""

    module: str
    entry: str
    """The module of each app from which Concord would reach it: `tasks` or `consumers`."""
    error: str
    """Why the import failed. Empty if nothing imports the module."""
    is_certain: bool
    """Whether the module is in an installed app, and is known to declare something."""

    @property
    def reason(self) -> str:
        """Why the module was skipped, for a log."""
        if self.error:
            return f"it cannot be imported: {self.error}"
        return f"no app's {self.entry} module imports it"


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessStatus:
    """The status that a process sends with its heartbeat.

    It contains durations but no timestamps, so the clocks of different hosts need not agree.
    """

    kind: ProcessKind
    host: str
    pid: int
    up_ms: int
    queues: tuple[str, ...] = ()
    consumes: str = ""
    """For a consumer, its queue as `<store> <queue name>`."""
    task_queues: tuple[str, ...] = ()
    """For a task worker, its queues as `<backend> <queue name>`."""
    slots: int = 0
    """The number of tasks that the process can run at once."""
    busy: int = 0
    """The number of tasks that the process is running."""
    held: int = 0
    """The number of messages that the process has prefetched but not started."""
    rate: float = 0.0
    """Tasks per second since the last report."""
    jobs: tuple[RunningTask, ...] = ()
    """Some of the running tasks, longest first."""
    stalls: tuple[QueueStall, ...] = ()
    postponed: tuple[QueueStall, ...] = ()
    attempts: tuple[AttemptHistory, ...] = ()
    """Their time 0 is that of this report."""
    busy_consumers: tuple[BusyConsumer, ...] = ()
    skipped_modules: tuple[SkippedModule, ...] = ()
    """Only the sweeper sends these."""
    current_keys: Mapping[str, str] = field(default_factory=dict)
    known_keys: Mapping[str, list[str]] = field(default_factory=dict)
    """See `key_fingerprints`."""
    claims_messages: bool = False
    """Whether this Celery worker records the messages of CELERY_OUTBOX that it runs."""
    announces_queues: bool = False
    """Whether it also writes its own rows of `concord_celery_worker`."""
    is_on_standby: bool = False
    """Whether this Celery worker has not started, so that its standby has sent the report."""
    storage_format: int = FORMAT
    """`migrate` changes the format only once no process of an older one is left."""

    @property
    def counts_tasks(self) -> bool:
        """Whether the process reports a load."""
        return self.kind is ProcessKind.WORKER or self.slots > 0

    def text(self) -> str:
        """Serialize the status as JSON."""
        return json.dumps(asdict(self), separators=(",", ":"))

    @classmethod
    def read(cls, text: str | bytes) -> ProcessStatus:
        """Parse a status from JSON, ignoring fields that newer versions added."""
        data = json.loads(text)
        jobs = tuple(RunningTask(**known_fields(RunningTask, job)) for job in data.get("jobs", ()))
        rest: dict[str, Any] = {
            "storage_format": data.get("storage_format", UNNUMBERED),
            "kind": ProcessKind(data["kind"]),
            "queues": tuple(data.get("queues", ())),
            "task_queues": tuple(data.get("task_queues", ())),
            "jobs": jobs,
            "skipped_modules": tuple(
                SkippedModule(**known_fields(SkippedModule, skipped))
                for skipped in data.get("skipped_modules", ())
            ),
            "attempts": tuple(map(AttemptHistory.from_json, data.get("attempts", ()))),
            "busy_consumers": tuple(
                BusyConsumer(**known_fields(BusyConsumer, busy))
                for busy in data.get("busy_consumers", ())
            ),
            "stalls": tuple(map(QueueStall.from_json, data.get("stalls", ()))),
            "postponed": tuple(map(QueueStall.from_json, data.get("postponed", ()))),
        }
        return cls(**known_fields(cls, data) | rest)


@dataclass(frozen=True, slots=True, kw_only=True)
class LastHeartbeat:
    """The latest heartbeat of a process, and its age."""

    name: str
    ago_ms: int
    report: ProcessStatus

    @property
    def histories(self) -> list[AttemptHistory]:
        """The report's histories, in which the present is time 0."""
        return [history.shifted(-self.ago_ms) for history in self.report.attempts]

    @property
    def is_silent(self) -> bool:
        """Whether the heartbeat is so old that the process may be dead."""
        return self.ago_ms > SILENT_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessReports:
    """What a heartbeat store knows about the processes of one node."""

    heartbeats: Sequence[LastHeartbeat] = ()
    shutdowns: Sequence[LastHeartbeat] = ()
    """The last report of each process that has shut down cleanly."""
    is_reconnecting: bool = False
    """Whether the server has only just started, so that a silent process may be alive."""
