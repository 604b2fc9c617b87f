"""Groups health problems by their root cause. Does no I/O."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from coordination.health.causes import (
    CELERY_WORKER_CAUSES,
    PROCESS_CAUSES,
    QUEUE_CAUSES,
    SERVER_CAUSES,
    Cause,
    HealthStatus,
)
from coordination.health.rules.catalog import DEFINITIONS
from coordination.health.rules.text_parts import (
    is_task_queue,
    queue_name,
    store_alias,
    task_queue_name,
)
from coordination.health.types import Problem, ProblemKey
from coordination.kernel.schedule_keys import task_path

_ORDER: Final = {cause: index for index, cause in enumerate(Cause)}
_FAILURE_CAUSES: Final = (
    Cause.SCHEDULE_FAILED,
    Cause.QUEUE_FAILING,
    Cause.DEAD_LETTERS,
    Cause.CELERY_TASK_FAILING,
)
_OUTAGE_EXCEPTIONS: Final = {
    Cause.DATABASE_UNREACHABLE: (
        "OperationalError",
        "InterfaceError",
        "InternalError",
        "DatabaseUnavailable",
        "StoreUnavailable",
    ),
    Cause.STORE_UNREACHABLE: ("StoreUnavailable", "OutcomeUnknown"),
}
"""The classes with which a task or handler fails while such a server is down."""


def explains(root: Problem, symptom: Problem) -> bool:
    """Return whether `root` is enough to cause `symptom`."""
    is_outage = root.cause in SERVER_CAUSES and _server_explains(root, symptom)
    if is_outage or _holds_up_celery(root, symptom):
        return True
    if symptom.cause is Cause.OUTBOX_STALLED:
        return root.cause is Cause.SWEEPER_MISSING and not symptom.params["error"]
    if symptom.cause is Cause.SCHEDULE_OVERDUE:
        return root.cause is Cause.SWEEPER_MISSING or bool(root.params.get("is_coordinator"))
    if _is_same_work(root, symptom) or _is_same_slow_server(root, symptom):
        return True
    if root.cause is Cause.TASK_WORKER_MISSING:
        waits = symptom.cause in (Cause.CONSUMER_MISSING, Cause.BACKLOG)
        lacks_every_worker = not queue_name(root.subject)
        is_its_queue = queue_name(root.subject) == task_queue_name(symptom.subject)
        return waits and is_task_queue(symptom.subject) and (lacks_every_worker or is_its_queue)
    if root.cause in (Cause.CONSUMER_STOPPED, Cause.QUEUE_STALLED):
        waits = symptom.cause in (Cause.CONSUMER_MISSING, Cause.BACKLOG)
        return waits and symptom.subject == root.subject
    if root.key == (Cause.VERDICT_VIOLATED, "atomicity"):
        return symptom.cause is Cause.HEURISTIC
    # These two are only degraded if no transaction depends on them.
    is_bystander = root.cause in (*SERVER_CAUSES, Cause.PREPARE_WORKER_MISSING) and (
        root.status is not HealthStatus.DOWN
    )
    return not is_bystander and symptom.cause in DEFINITIONS[root.cause].explains


def _holds_up_celery(root: Problem, symptom: Problem) -> bool:
    """Return whether `root` makes Celery tasks wait, or only seem to."""
    is_broker = root.cause is Cause.BROKER_UNREACHABLE
    if alias := symptom.params.get("celery_database"):
        is_its_database = root.key == (Cause.DATABASE_UNREACHABLE, alias)
        return is_its_database or (is_broker and not symptom.params.get("is_unreadable"))
    if symptom.cause is not Cause.CELERY_WORKER_MISSING:
        return False
    if root.cause is Cause.SWEEPER_MISSING:  # only it sees that another service drains a queue
        return not symptom.params["had_worker"]
    return is_broker or bool(root.params.get("is_coordinator"))


def _is_same_work(root: Problem, symptom: Problem) -> bool:
    """Return whether both problems are about the failures of one task or queue."""
    if root.cause is Cause.QUEUE_FAILING:
        piles_up = symptom.cause in (Cause.DEAD_LETTERS, Cause.BACKLOG)
        return piles_up and symptom.subject == root.subject
    if root.cause in (Cause.QUEUE_STALLED, Cause.SCHEDULE_FAILED) and root.cause != symptom.cause:
        fails = symptom.cause in _FAILURE_CAUSES
        return fails and bool(_task_of(root)) and _task_of(root) == _task_of(symptom)
    return False


def _is_same_slow_server(root: Problem, symptom: Problem) -> bool:
    are_slow = root.cause is symptom.cause is Cause.DATABASE_SLOW
    return are_slow and root.params["address"] == symptom.params["address"]


def _task_of(problem: Problem) -> str:
    is_schedule = problem.cause is Cause.SCHEDULE_FAILED
    return task_path(problem.subject) if is_schedule else str(problem.params.get("task", ""))


def silences(root: Problem, process: Problem) -> bool:
    """Return whether `root` makes a running process look like the missing `process`."""
    if process.cause is Cause.OBSERVER_MISSING:
        return root.cause in SERVER_CAUSES and explains(root, process)
    if root.cause is Cause.FINISH_WORKER_MISSING:  # that worker receives the answers of peers
        return "peer" in process.params
    return root.cause is Cause.BROKER_UNREACHABLE and process.cause in CELERY_WORKER_CAUSES


def _fails_with_outage(server: Problem, work: Problem) -> bool:
    if work.cause not in _FAILURE_CAUSES or server.status is not HealthStatus.DOWN:
        return False
    return work.params.get("error") in _OUTAGE_EXCEPTIONS.get(server.cause, ())


def _holds_up_beat(server: Problem, beat: Problem) -> bool:
    """Return whether the outage keeps a beat from reporting, advancing or sending."""
    if server.key == (Cause.DATABASE_UNREACHABLE, beat.params.get("beat_database")):
        return True
    if beat.cause is Cause.CELERY_BEAT_FAILING:
        return server.cause is Cause.BROKER_UNREACHABLE
    return bool(beat.params.get("is_stuck")) and server.cause is not Cause.CACHE_UNREACHABLE


def _server_explains(server: Problem, symptom: Problem) -> bool:
    if symptom.cause in SERVER_CAUSES:
        address = server.params["address"]
        return bool(address) and symptom.params["address"] == address
    if symptom.cause is Cause.VERDICT_OVERDUE:
        return server.cause is not Cause.BROKER_UNREACHABLE
    if symptom.cause is Cause.OUTBOX_STALLED:
        return server.key in (
            (Cause.DATABASE_UNREACHABLE, symptom.subject),
            (Cause.STORE_UNREACHABLE, symptom.params["store"]),
        )
    if symptom.cause in (Cause.CELERY_BEAT_STOPPED, Cause.CELERY_BEAT_FAILING):
        return _holds_up_beat(server, symptom)
    if _fails_with_outage(server, symptom):
        return True
    if symptom.cause in QUEUE_CAUSES:
        is_store = server.cause is Cause.STORE_UNREACHABLE
        return is_store and store_alias(symptom.subject) == server.subject
    if server.params["holds_heartbeats"]:
        return symptom.cause in PROCESS_CAUSES | CELERY_WORKER_CAUSES | {Cause.OBSERVER_LAGGING}
    stalls = symptom.cause in (Cause.OBSERVER_MISSING, Cause.OBSERVER_LAGGING)
    return stalls and bool(server.params["is_coordinator"])


def group(problems: Sequence[Problem]) -> tuple[Problem, ...]:
    """Group the problems by root cause, and return the root causes, worst first.

    The problems that a root cause explains become its `symptoms`. The root cause takes the worst
    status in its group.
    """
    ordered = sorted(problems, key=_precedence)
    groups: dict[ProblemKey, list[Problem]] = {}
    root_of: dict[ProblemKey, ProblemKey] = {}
    for index, problem in enumerate(ordered):
        cause = next((each for each in ordered[:index] if explains(each, problem)), None)
        root_of[problem.key] = problem.key if cause is None else root_of[cause.key]
        groups.setdefault(root_of[problem.key], []).append(problem)
    roots = [_with_symptoms(root, symptoms) for root, *symptoms in groups.values()]
    return tuple(sorted(roots, key=lambda root: -root.status.severity))


def _precedence(problem: Problem) -> tuple[int, bool, str]:
    return _ORDER[problem.cause], not problem.params.get("is_coordinator"), problem.subject


def _with_symptoms(root: Problem, symptoms: Sequence[Problem]) -> Problem:
    if not symptoms:
        return root
    stored = [
        {"cause": each.cause, "subject": each.subject, "status": each.status, "params": each.params}
        for each in symptoms
    ]
    status = max((each.status for each in (root, *symptoms)), key=lambda each: each.severity)
    return replace(root, status=status, params={**root.params, "symptoms": stored})
