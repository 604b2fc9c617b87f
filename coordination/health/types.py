"""The result of a health assessment: a status and the problems that explain it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health.causes import Cause, HealthStatus
from coordination.health.findings import (
    AffectedObject,
    ObserverProgress,
    PageLink,
    ProblemDescription,
    ProblemKey,
    RawProblem,
)
from coordination.health.rules.catalog import DEFINITIONS
from coordination.translatable import Text, join_sentences
from coordination.workers.supervisor.roles import Role

__all__ = [
    "AffectedObject",
    "Cause",
    "Health",
    "HealthStatus",
    "ObserverProgress",
    "PageLink",
    "Problem",
    "ProblemKey",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem(RawProblem):
    """A health problem, such as an unreachable database, with its effect and its fix.

    The texts are translated when they are shown.
    """

    @classmethod
    def from_raw(cls, raw: RawProblem) -> Problem:
        """Return the problem that a rule has found, with its texts."""
        return cls(**{item.name: getattr(raw, item.name) for item in fields(raw)})

    @property
    def title(self) -> Text:
        """A headline that names the cause."""
        return self._description.title

    @property
    def effect(self) -> Text:
        """A text for the operator that says what does not work because of this problem.

        It also names the other problems that this one causes (`symptoms`).
        """
        titles = [format_lazy(_("{title}."), title=symptom.title) for symptom in self.symptoms]
        return join_sentences(self._description.effect, *titles)

    @property
    def fix(self) -> Text:
        """What the operator should do."""
        return self._description.fix

    @property
    def command(self) -> str:
        """A shell command that fixes or diagnoses the problem, or an empty string."""
        return self._description.command

    @property
    def link(self) -> PageLink | None:
        """The dashboard's page for fixing the problem, if there is one."""
        return self._description.link

    @property
    def affected(self) -> tuple[AffectedObject, ...]:
        """Examples of the objects, such as locks, that this problem or its `symptoms` affect."""
        own = [AffectedObject(*each) for each in self.params.get("affected", ())]
        others = [each for symptom in self.symptoms for each in symptom.affected]
        return tuple(dict.fromkeys(own + others))

    @property
    def symptoms(self) -> tuple[Problem, ...]:
        """The other problems that this problem causes. They are listed under it, not separately."""
        return tuple(
            Problem(
                cause=Cause(each["cause"]),
                subject=each["subject"],
                status=HealthStatus(each["status"]),
                params=each["params"],
            )
            for each in self.params.get("symptoms", ())
            if each["cause"] in list(Cause)  # a newer version may have stored it
        )

    @property
    def _description(self) -> ProblemDescription:
        return DEFINITIONS[self.cause].describe(self.subject, self.params)


@dataclass(frozen=True, slots=True, kw_only=True)
class Health:
    """The status of the system, and its problems."""

    status: HealthStatus
    """The worst status of the problems."""
    problems: tuple[Problem, ...] = ()
    """The problems, worst first. Those with the status OK are in `notices` instead."""
    notices: tuple[Problem, ...] = ()
    """Things to clean up that do not affect the status, such as old dead letters."""
    observer_age_ms: int | None = None
    """How far the observer process's records lag behind the present, or None if that is unknown."""
    unknown: frozenset[Cause] = frozenset()
    """The kinds of problem that cannot be checked at the moment, because their data is missing."""
    unsampled_queues: frozenset[str] = frozenset()
    """The keys of the queues that may have a problem, but whose statistics are too old to tell."""
    roles: Mapping[Role, bool | None] = field(default_factory=dict)
    """Whether each needed or running role has a process. None if there is no evidence."""
    awaits_evidence: bool = False
    """Whether a problem could be hidden, because the records are unread or have yet to catch up."""

    @property
    def failing_queues(self) -> frozenset[str]:
        """The keys of the queues whose attempts keep failing."""
        problems = self.problems_and_symptoms
        return frozenset(p.subject for p in problems if p.cause is Cause.QUEUE_FAILING)

    @property
    def problems_and_symptoms(self) -> tuple[Problem, ...]:
        """A flat sequence of all problems: each root cause, then the problems that it causes."""
        return tuple(each for problem in self.problems for each in (problem, *problem.symptoms))
