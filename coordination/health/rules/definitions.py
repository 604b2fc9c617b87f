"""The types with which a module of rules defines its causes."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Any, NamedTuple

from coordination.health.causes import Cause, HealthStatus
from coordination.health.facts import CoordinatorFacts, HealthFacts, ObjectSample
from coordination.health.findings import ProblemDescription, ProblemKey, RawProblem

Params = Mapping[str, Any]
Ongoing = Collection[ProblemKey]
"""The keys of the recently reported problems.

To avoid flapping, such a problem clears only well below the threshold that raised it.
"""


class QueryRule(NamedTuple):
    """A subquery for the coordinator's database, and a function that finds problems in its rows."""

    sql: str
    find: Callable[[list[dict[str, Any]], CoordinatorFacts, Ongoing], Iterable[RawProblem]]
    """Called only if there are rows."""


@dataclass(frozen=True, slots=True)
class CauseDefinition:
    """How the problems with one cause are described, grouped and reported."""

    describe: Callable[[str, Params], ProblemDescription]
    """Takes the subject and the parameters. A stored incident may lack any parameter."""
    _: KW_ONLY
    query: QueryRule | None = None
    explains: Collection[Cause] = ()
    """The causes whose problems are listed as symptoms of this one, whatever their subject."""
    needs_observer: bool = False
    """Whether the rule reads the observer's records. While they are stale, the cause is unknown."""
    recovers_slowly: bool = False
    """Whether the problem can outlast its root cause by a minute."""
    check_id: str | None = None
    """The id under which `doctor` reports problems and notices, instead of its general id."""
    has_doctor_probe: bool = False
    """Whether `doctor` finds the problem by itself, and so must not report it again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleSet:
    """The causes of one module, and the functions that find their problems in the shared facts.

    A cause needs neither function if it has a `query`, or if an inspection calls its rule.
    """

    causes: Mapping[Cause, CauseDefinition]
    find: Callable[[HealthFacts], Iterable[RawProblem]] | None = None
    find_in_coordinator: Callable[[CoordinatorFacts, Ongoing], Iterable[RawProblem]] | None = None
    """Called only if the coordinator's database could be read."""
    find_in_work: (
        Callable[[HealthFacts, CoordinatorFacts, Ongoing], Iterable[RawProblem]] | None
    ) = None
    """The same, for a rule that also needs to know how commits or attempts have ended."""


def problem_if_any(
    cause: Cause,
    sample: ObjectSample,
    *,
    subject: str = "",
    status: HealthStatus = HealthStatus.DEGRADED,
    **params: Any,
) -> Iterator[RawProblem]:
    """Yield a problem about the objects in `sample`, unless it is empty."""
    if sample.count:
        params |= {"count": sample.count, "affected": sample.objects}
        yield RawProblem(
            cause=cause, subject=subject, status=status, params=params, since_ms=sample.since_ms
        )
