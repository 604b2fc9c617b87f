"""The values that the health rules read and return."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from coordination.health.causes import Cause, HealthStatus
from coordination.translatable import Text

ProblemKey = tuple[Cause, str]


class AffectedObject(NamedTuple):
    """An object that a problem affects."""

    kind: str
    """One of `transaction`, `lock`, `counter`, `queue` and `cache`."""
    key: str
    """The object's identifier, such as a transaction's id (gid) or a queue's `<store> <name>`."""
    name: str


class PageLink(NamedTuple):
    """A link to the dashboard's page on which the operator deals with a problem."""

    label: Text
    page: str
    """The link's target: a URL name, or an object type such as `queue` if `key` names an object."""
    suffix: str = ""
    key: str = ""


class ProblemDescription(NamedTuple):
    """The lazily translated texts that explain a problem, and a command and a page that help."""

    title: Text
    effect: Text
    fix: Text
    command: str = ""
    link: PageLink | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RawProblem:
    """The data of a health problem, as a rule finds it. `Problem` adds the texts."""

    cause: Cause
    subject: str = ""
    """What the problem is about, such as a database alias or a queue's key. See `Cause`."""
    status: HealthStatus
    """The problem's severity.

    OK means that the problem is only a notice: it is listed, but neither changes the system's
    status nor opens an incident.
    """
    params: Mapping[str, Any] = field(default_factory=dict)
    """The JSON values from which the texts, `affected` and `symptoms` are built."""
    since_ms: int | None = None
    """When the problem began, in milliseconds since the epoch, if that is known."""
    evidence_ms: int | None = None
    """The latest time from which the evidence alone proves the problem, if not `since_ms`.

    A cause that had ended by then does not explain the problem. The value is not stored.
    """
    was_shut_down: bool = False
    """For a problem about a missing process, whether that process is known to have exited cleanly.

    The value is not stored in the problem's `Incident` row.
    """

    @property
    def key(self) -> ProblemKey:
        """The pair that identifies this problem across health checks: its cause and its subject.

        The subject is what the problem concerns, such as a store or a queue.
        """
        return self.cause, self.subject

    def has_evidence_after(self, at_ms: int) -> bool:
        """Return whether the problem is known to show in what has happened since `at_ms` alone."""
        evidence_ms = self.since_ms if self.evidence_ms is None else self.evidence_ms
        return evidence_ms is not None and evidence_ms > at_ms


@dataclass(frozen=True, slots=True, kw_only=True)
class ObserverProgress:
    """How up to date the observer is: the process that turns events into monitoring records."""

    is_stopped: bool
    """Whether no observer has run recently, or ever."""
    is_lagging: bool
    """Whether an observer runs, but is far behind the events."""
    as_of_ms: int | None
    """The time up to which the observer has processed all events, or None if it has never run."""
    age_ms: int | None
    """How long ago `as_of_ms` was."""

    @property
    def is_stale(self) -> bool:
        """Whether the observer is stopped or lagging, so that its records may be out of date."""
        return self.is_stopped or self.is_lagging
