"""The health rules that bring their own subquery for the coordinator's database."""

from collections.abc import Callable, Collection, Iterable
from typing import Any, Final, NamedTuple

from coordination.health.facts import CoordinatorFacts
from coordination.health.rules import (
    cache_problems,
    lock_problems,
    loss_problems,
    orphan_problems,
    participant_problems,
    verdict_problems,
)
from coordination.health.types import Cause, Problem, ProblemKey


class QueryRule(NamedTuple):
    """A part of the health query, and the function that finds problems in its rows."""

    sql: str
    find: Callable[
        [list[dict[str, Any]], CoordinatorFacts, Collection[ProblemKey]], Iterable[Problem]
    ]
    """Takes the rows, the other facts and the keys of the ongoing problems."""


QUERY_RULES: Final = {
    Cause.DATA_LOST: QueryRule(loss_problems.SQL, loss_problems.find),
    Cause.EVENTS_DROPPED: QueryRule(loss_problems.GAPS_SQL, loss_problems.find_gaps),
    Cause.ORPHAN_BRANCH: QueryRule(orphan_problems.SQL, orphan_problems.find),
    Cause.LOCK_STUCK: QueryRule(lock_problems.SQL, lock_problems.find),
    Cause.VERDICT_OVERDUE: QueryRule(verdict_problems.SQL, verdict_problems.find),
    Cause.PARTICIPANT_FAILING: QueryRule(participant_problems.SQL, participant_problems.find),
    Cause.CACHE_DEAD_LETTERS: QueryRule(cache_problems.SQL, cache_problems.find),
}
