"""What is known of the beats that run one schedule."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from hashlib import sha256
from typing import Final

from coordination.workers.beat_reports.core.send_failures import SendFailure

REPORT_MS: Final = 5_000
"""How often a beat reports."""
SILENT_MS: Final = 30_000
"""A beat without a report for this long has probably exited."""
STOPPED_MS: Final = 90_000
"""How long a schedule may stand still. A restart must fit in, and the alarm in two minutes."""


class BeatState(StrEnum):
    """How a beat is doing. The last three states are a health problem."""

    RUNNING = "running"
    SILENT = "silent"
    """It has not advanced lately, but may be restarting."""
    FAILING = "failing"
    """It advances, but cannot send some of its entries."""
    STUCK = "stuck"
    """A process still reports, but its scheduler stands still."""
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True, kw_only=True)
class BeatSchedule:
    """Identifies a beat by what it sends, because a restart may change its host and process id."""

    app: str
    """The name of the Celery app."""
    entries: Mapping[str, str]
    """The task of each entry of `beat_schedule`."""
    source: str = ""
    """The package of a scheduler that may have more entries, such as `django_celery_beat`."""

    @property
    def parts(self) -> frozenset[tuple[str, ...]]:
        """The pieces of work, in a form in which two schedules can be compared."""
        parts: set[tuple[str, ...]] = {(self.app, *entry) for entry in self.entries.items()}
        if self.source:
            parts.add((self.app, self.source))
        return frozenset(parts)

    def to_json(self) -> str:
        """Serialize the schedule. Equal schedules give the same text."""
        fields = {"app": self.app, "entries": self.entries, "source": self.source}
        return json.dumps(fields, sort_keys=True)

    @classmethod
    def from_json(cls, text: str) -> BeatSchedule:
        """Parse a schedule, ignoring fields that newer versions added."""
        fields = json.loads(text)
        return cls(app=fields["app"], entries=fields["entries"], source=fields["source"])

    def beat_id(self, node: str) -> str:
        """Return the id that all of a node's beats with this schedule share."""
        return sha256(f"{node} {self.to_json()}".encode()).hexdigest()[:12]


@dataclass(frozen=True, slots=True, kw_only=True)
class BeatRecord:
    """The beats that share a schedule, or have run it one after another. Times are ages."""

    id: str
    schedule: BeatSchedule
    scheduler: str
    """The dotted path of the scheduler's class."""
    process: str
    """The last process that has reported, as `host:pid`."""
    predecessor: str
    """The id of the beat of which this one seemed to be a new version, if any."""
    started_ago_ms: int
    """When the first process started."""
    advanced_ago_ms: int
    """When a scheduler last finished a tick, or was sleeping as planned."""
    reported_ago_ms: int
    failures: Mapping[str, SendFailure] = field(default_factory=dict)
    """By entry, the oldest first. A successful send by any process removes the entry."""

    @property
    def failing_entries(self) -> dict[str, SendFailure]:
        """The failures that a brief outage no longer explains."""
        return {name: failure for name, failure in self.failures.items() if failure.is_lasting}

    @property
    def needs_operator(self) -> bool:
        """Whether health reports the beat."""
        return self.is_stopped or bool(self.failing_entries)

    @property
    def is_stopped(self) -> bool:
        """Whether no process has advanced the schedule for longer than a restart takes."""
        return self.advanced_ago_ms >= STOPPED_MS

    @property
    def state(self) -> BeatState:
        """What an operator is told about the beat."""
        if self.is_stopped:
            return BeatState.STUCK if self.reported_ago_ms < SILENT_MS else BeatState.STOPPED
        if self.failing_entries:
            return BeatState.FAILING
        return BeatState.RUNNING if self.advanced_ago_ms < SILENT_MS else BeatState.SILENT
