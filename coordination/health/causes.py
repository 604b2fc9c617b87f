"""The health statuses, and the causes of problems. Their values are stored and exported."""

from enum import StrEnum
from typing import Final

from coordination.supervisor.roles import Role


class HealthStatus(StrEnum):
    """How well the system works, from best to worst."""

    OK = "ok"
    DEGRADED = "degraded"
    """Work gets done, but something needs an operator."""
    DOWN = "down"
    """Some work does not get done."""

    @property
    def severity(self) -> int:
        """0 for ok, 1 for degraded and 2 for down."""
        return list(HealthStatus).index(self)


class Cause(StrEnum):
    """The kinds of health problem.

    Root causes are declared first, and problems with the same status are listed in this order. The
    docstring of a member says what `Problem.subject` holds for that cause. For a member without a
    docstring, the subject is empty.
    """

    DATABASE_UNREACHABLE = "database_unreachable"
    """The alias in `DATABASES`."""
    BROKER_UNREACHABLE = "broker_unreachable"
    STORE_UNREACHABLE = "store_unreachable"
    """The alias in `STORES`."""
    NOT_MIGRATED = "not_migrated"
    """The alias in `DATABASES`."""
    ALL_PROCESSES_MISSING = "all_processes_missing"
    PREPARE_WORKER_MISSING = "prepare_worker_missing"
    FINISH_WORKER_MISSING = "finish_worker_missing"
    CALL_WORKER_MISSING = "call_worker_missing"
    PARTICIPANT_WORKER_MISSING = "participant_worker_missing"
    """The Celery queue."""
    SWEEPER_MISSING = "sweeper_missing"
    OBSERVER_MISSING = "observer_missing"
    OBSERVER_LAGGING = "observer_lagging"
    FLUSHER_MISSING = "flusher_missing"
    TASK_WORKER_MISSING = "task_worker_missing"
    CONSUMER_MISSING = "consumer_missing"
    """The queue's key, `store name`."""
    VERDICT_VIOLATED = "verdict_violated"
    """The verdict's name."""
    COMMITS_STOPPED = "commits_stopped"
    ABORTS_SPIKING = "aborts_spiking"
    IN_DOUBT = "in_doubt"
    STUCK = "stuck"
    HEURISTIC = "heuristic"
    DEADLOCK = "deadlock"
    CACHE_UNFLUSHED = "cache_unflushed"
    """The alias in `CACHES`."""
    BACKLOG = "backlog"
    """The queue's key."""
    DEAD_LETTERS = "dead_letters"
    """The key of the queue whose messages failed."""


ROLE_CAUSES: Final = {
    Role.PREPARE: Cause.PREPARE_WORKER_MISSING,
    Role.FINISH: Cause.FINISH_WORKER_MISSING,
    Role.CALL: Cause.CALL_WORKER_MISSING,
    Role.SWEEP: Cause.SWEEPER_MISSING,
    Role.OBSERVE: Cause.OBSERVER_MISSING,
    Role.FLUSH: Cause.FLUSHER_MISSING,
    Role.TASKS: Cause.TASK_WORKER_MISSING,
}
"""The cause that reports each missing role of `concord run`."""
PROCESS_CAUSES: Final = frozenset({*ROLE_CAUSES.values(), Cause.ALL_PROCESSES_MISSING})
SERVER_CAUSES: Final = frozenset(
    {Cause.DATABASE_UNREACHABLE, Cause.BROKER_UNREACHABLE, Cause.STORE_UNREACHABLE}
)
QUEUE_CAUSES: Final = frozenset({Cause.CONSUMER_MISSING, Cause.BACKLOG, Cause.DEAD_LETTERS})
