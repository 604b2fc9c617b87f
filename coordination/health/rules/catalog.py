"""Collects the modules of rules, and applies them to the facts."""

from collections.abc import Iterator
from typing import Final

from coordination.health.facts import CoordinatorFacts, HealthFacts
from coordination.health.findings import RawProblem
from coordination.health.rules import (
    abandoned_problems,
    abort_problems,
    attempt_problems,
    beat_problems,
    cache_problems,
    celery_problems,
    database_problems,
    format_problems,
    hanging_problems,
    key_problems,
    lock_problems,
    loss_problems,
    module_problems,
    orphan_problems,
    process_problems,
    queue_problems,
    rejection_problems,
    schedule_problems,
    server_problems,
    shared_commit_problems,
    stall_problems,
    transaction_problems,
    vacuum_problems,
    verdict_problems,
)
from coordination.health.rules.definitions import Ongoing

RULE_SETS: Final = (
    server_problems.RULES,
    database_problems.RULES,
    hanging_problems.RULES,
    shared_commit_problems.RULES,
    key_problems.RULES,
    rejection_problems.RULES,
    process_problems.RULES,
    format_problems.RULES,
    module_problems.RULES,
    stall_problems.RULES,
    abandoned_problems.RULES,
    loss_problems.RULES,
    verdict_problems.RULES,
    orphan_problems.RULES,
    abort_problems.RULES,
    transaction_problems.RULES,
    lock_problems.RULES,
    cache_problems.RULES,
    queue_problems.RULES,
    attempt_problems.RULES,
    celery_problems.RULES,
    beat_problems.RULES,
    schedule_problems.RULES,
    vacuum_problems.RULES,
)
DEFINITIONS: Final = {
    cause: definition for rules in RULE_SETS for cause, definition in rules.causes.items()
}
QUERY_RULES: Final = {
    cause: definition.query for cause, definition in DEFINITIONS.items() if definition.query
}
OBSERVED_CAUSES: Final = frozenset(
    cause for cause, definition in DEFINITIONS.items() if definition.needs_observer
)


def find_problems(facts: HealthFacts, ongoing: Ongoing) -> Iterator[RawProblem]:
    """Yield every problem and notice that the facts show."""
    for rules in RULE_SETS:
        if rules.find:
            yield from rules.find(facts)
    yield from {problem.key: problem for problem in facts.inspected}.values()
    coordinator = facts.coordinator
    if coordinator is None:
        return
    for problem in _find_in_coordinator(
        facts, coordinator, {*ongoing, *coordinator.open_incidents}
    ):
        if not (coordinator.observer.is_stale and problem.cause in OBSERVED_CAUSES):
            yield problem


def _find_in_coordinator(
    facts: HealthFacts, coordinator: CoordinatorFacts, ongoing: Ongoing
) -> Iterator[RawProblem]:
    for cause, rows in coordinator.rule_rows.items():
        yield from QUERY_RULES[cause].find(rows, coordinator, ongoing)
    for rules in RULE_SETS:
        if rules.find_in_coordinator:
            yield from rules.find_in_coordinator(coordinator, ongoing)
        if rules.find_in_work:
            yield from rules.find_in_work(facts, coordinator, ongoing)
