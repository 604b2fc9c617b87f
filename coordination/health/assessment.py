"""Derives the health status and its problems from the collected `HealthFacts`. Does no I/O."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from coordination.health import root_causes, thresholds
from coordination.health.causes import PROCESS_CAUSES, QUEUE_CAUSES, SERVER_CAUSES
from coordination.health.facts import HealthFacts
from coordination.health.rules import process_problems
from coordination.health.rules.catalog import DEFINITIONS, OBSERVED_CAUSES, find_problems
from coordination.health.types import Cause, Health, HealthStatus, Problem, ProblemKey

_ONGOING_MS: Final = 10_000
_OUTCOME_AFTERMATH_MS: Final = thresholds.OUTCOME_WINDOW_MS + thresholds.RECONNECT_MS
"""How long after an outage its aborted transactions can still raise the abort rate."""
_OBSERVER_CAUSES: Final = (Cause.OBSERVER_MISSING, Cause.OBSERVER_LAGGING)
_DETECTION_MS: Final = 30_000
"""How much sooner than its cause a symptom may show."""


class ProblemSighting(NamedTuple):
    """A problem, and when it was last and first seen without a break."""

    problem: Problem
    at_ms: int
    first_ms: int


Sightings = Mapping[ProblemKey, ProblemSighting]


def assess(facts: HealthFacts, recent: Sightings) -> Health:
    """Return the health status and the problems that `facts` show.

    `recent` holds the problems of earlier assessments, as returned by `remember()`.
    """
    ongoing = {key for key, seen in recent.items() if facts.now_ms - seen.at_ms < _ONGOING_MS}
    found = [Problem.from_raw(raw) for raw in find_problems(facts, ongoing)]
    found = _without_redundant(found, facts)
    active = [each for each in found if each.status is not HealthStatus.OK]
    unproven = _silenced(active, recent, facts.now_ms) + _recovering(active, recent, facts.now_ms)
    problems = root_causes.group([each for each in active if each not in unproven])
    notices = tuple(each for each in found if each.status is HealthStatus.OK)
    unknown = _unknown_causes(facts)
    if restarting := {each.cause for each in notices} & PROCESS_CAUSES:
        unknown |= restarting | {Cause.ALL_PROCESSES_MISSING}
    # After an outage, the sampler must reconnect, and some backlogs take a minute to show again.
    lately = [
        seen.problem
        for seen in recent.values()
        if facts.now_ms - seen.at_ms < _OUTCOME_AFTERMATH_MS
    ]
    if any(map(_interrupts_sampling, (*active, *lately))):
        unknown |= QUEUE_CAUSES
    return Health(
        status=problems[0].status if problems else HealthStatus.OK,
        problems=problems,
        notices=notices,
        observer_age_ms=None if facts.coordinator is None else facts.coordinator.observer.age_ms,
        unknown=frozenset(unknown | {each.cause for each in unproven}),
        unsampled_queues=facts.coordinator.unsampled_queues if facts.coordinator else frozenset(),
        roles=process_problems.role_states(facts, found, unproven=unproven),
        awaits_evidence=_awaits_evidence(facts, found, recent),
    )


def remember(recent: Sightings, health: Health, now_ms: int) -> Sightings:
    """Return the recently seen problems, to pass as `recent` to the next `assess()` call.

    The problems in `health` are added to `recent`, and old entries are dropped.
    """
    kept = {
        key: seen for key, seen in recent.items() if now_ms - seen.at_ms < _OUTCOME_AFTERMATH_MS
    }
    return kept | {each.key: _seen(each, recent, now_ms) for each in health.problems_and_symptoms}


def _seen(problem: Problem, recent: Sightings, now_ms: int) -> ProblemSighting:
    earlier = recent.get(problem.key)
    if earlier is None or now_ms - earlier.at_ms >= _DETECTION_MS:
        return ProblemSighting(problem, at_ms=now_ms, first_ms=now_ms)
    return ProblemSighting(problem, at_ms=now_ms, first_ms=earlier.first_ms)


def _came_first(symptom: Problem, root: ProblemSighting, recent: Sightings, now_ms: int) -> bool:
    """Return whether `symptom` was reported well before `root` began."""
    began_ms = min(root.first_ms, root.problem.since_ms or root.first_ms)
    return _seen(symptom, recent, now_ms).first_ms < began_ms - _DETECTION_MS


def _without_redundant(found: list[Problem], facts: HealthFacts) -> list[Problem]:
    redundant = set()
    if any(each.cause in (Cause.COMMITS_STOPPED, Cause.ABORTS_SPIKING) for each in found):
        redundant.add(Cause.PARTICIPANT_FAILING)
    if process_problems.is_observer_starting(facts):
        redundant.add(Cause.VERDICT_OVERDUE)
    # A queue can be stalled in several ways at once, but has one incident.
    worst: dict[ProblemKey, Problem] = {}
    for problem in found:
        other = worst.setdefault(problem.key, problem)
        if problem.status.severity > other.status.severity:
            worst[problem.key] = problem
    return [problem for problem in worst.values() if problem.cause not in redundant]


def _silenced(active: list[Problem], recent: Sightings, now_ms: int) -> list[Problem]:
    """Return the missing processes that may be running, because another problem hides them."""
    return [
        process
        for process in active
        if any(
            root_causes.silences(root, process)
            and not _came_first(process, _seen(root, recent, now_ms), recent, now_ms)
            for root in active
        )
    ]


def _recovering(active: list[Problem], recent: Sightings, now_ms: int) -> list[Problem]:
    """Return the active problems that are only after-effects of a problem that has just ended.

    These should soon clear by themselves, so they are not reported.
    """
    keys = {each.key for each in active}
    ended = [
        seen
        for key, seen in recent.items()
        # When one process is back, the others that are still missing must be reported.
        if key not in keys and seen.problem.cause is not Cause.ALL_PROCESSES_MISSING
    ]
    return [
        symptom
        for symptom in active
        if symptom.cause not in SERVER_CAUSES
        and any(
            _is_after_effect(symptom, seen, now_ms)
            and not _came_first(symptom, seen, recent, now_ms)
            for seen in ended
        )
    ]


def _is_after_effect(symptom: Problem, ended: ProblemSighting, now_ms: int) -> bool:
    # A peer's silence is inferred from the last minute's timeouts, which outlast their cause.
    is_slow = DEFINITIONS[symptom.cause].recovers_slowly or "peer" in symptom.params
    aftermath_ms = _OUTCOME_AFTERMATH_MS if is_slow else thresholds.RECONNECT_MS
    if now_ms - ended.at_ms >= aftermath_ms or symptom.has_evidence_after(ended.at_ms):
        return False
    root = ended.problem
    return root_causes.explains(root, symptom) or root_causes.silences(root, symptom)


def _interrupts_sampling(problem: Problem) -> bool:
    """Return whether the problem can keep the observer process from reading queue statistics.

    That is so if the observer is missing, or if a server that may hold queues is unreachable.
    """
    if problem.cause is Cause.OBSERVER_MISSING:
        return True
    is_store = problem.cause in (Cause.STORE_UNREACHABLE, Cause.DATABASE_UNREACHABLE)
    return is_store and bool(problem.params["stops_work"] or problem.params["holds_heartbeats"])


def _awaits_evidence(facts: HealthFacts, found: list[Problem], recent: Sightings) -> bool:
    """Return whether finding no problem would prove nothing yet.

    After an outage, the observer reports progress before it has read every store again.
    """
    is_observer_behind = any(each.cause in _OBSERVER_CAUSES for each in found)
    is_reconnecting = any(
        seen.problem.cause in SERVER_CAUSES
        and seen.problem.params.get("is_coordinator")
        and facts.now_ms - seen.at_ms < thresholds.RECONNECT_MS
        for seen in recent.values()
    )
    return facts.is_coordinator_pending or is_observer_behind or is_reconnecting


def _unknown_causes(facts: HealthFacts) -> set[Cause]:
    unknown = set(facts.unanswered)
    if process_problems.is_observer_starting(facts):
        unknown.add(Cause.VERDICT_OVERDUE)
    if facts.heartbeats is None and facts.needs.sends_heartbeats:
        unknown.add(Cause.MODULE_SKIPPED)
        unknown |= PROCESS_CAUSES | {Cause.PARTICIPANT_WORKER_MISSING, Cause.QUEUE_STALLED}
        unknown |= {Cause.LONG_POSTPONED, Cause.QUEUE_FAILING}
    if facts.coordinator is None:
        unknown |= set(Cause) - SERVER_CAUSES
    elif facts.coordinator.observer.is_stale:
        unknown |= OBSERVED_CAUSES
    elif facts.coordinator.has_unsampled_changes:
        unknown.add(Cause.CACHE_UNFLUSHED)
    return unknown
