"""Enums for Concord's health report: the overall status, and the causes of problems.

Their string values are stored and exported, so they must not change.
"""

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

    Root causes are declared first, and problems with the same status are listed in this order.
    `Problem.subject` is empty unless the member's docstring says what it holds.
    """

    DATABASE_UNREACHABLE = "database_unreachable"
    """The problem's subject is the database's alias in `DATABASES`."""
    BROKER_UNREACHABLE = "broker_unreachable"
    STORE_UNREACHABLE = "store_unreachable"
    """The problem's subject is the store's alias in `STORES`."""
    NOT_MIGRATED = "not_migrated"
    """The problem's subject is the database's alias in `DATABASES`."""
    ALL_PROCESSES_MISSING = "all_processes_missing"
    PREPARE_WORKER_MISSING = "prepare_worker_missing"
    FINISH_WORKER_MISSING = "finish_worker_missing"
    CALL_WORKER_MISSING = "call_worker_missing"
    PARTICIPANT_WORKER_MISSING = "participant_worker_missing"
    """Another service has no Celery worker to run its part of transactions.

    The problem's subject is the Celery queue that has no worker.
    """
    SWEEPER_MISSING = "sweeper_missing"
    OBSERVER_MISSING = "observer_missing"
    OBSERVER_LAGGING = "observer_lagging"
    FLUSHER_MISSING = "flusher_missing"
    TASK_WORKER_MISSING = "task_worker_missing"
    CONSUMER_MISSING = "consumer_missing"
    """Messages wait in a queue that has no consumer. The subject is `<store> <queue name>`."""
    VERDICT_VIOLATED = "verdict_violated"
    """The problem's subject is the name of the violated guarantee, such as `atomicity`."""
    COMMITS_STOPPED = "commits_stopped"
    ABORTS_SPIKING = "aborts_spiking"
    IN_DOUBT = "in_doubt"
    STUCK = "stuck"
    HEURISTIC = "heuristic"
    DEADLOCK = "deadlock"
    CACHE_UNFLUSHED = "cache_unflushed"
    """A write-back cache is late in writing its changes to the database.

    The problem's subject is the cache's alias in `CACHES`.
    """
    BACKLOG = "backlog"
    """Messages wait too long or pile up in a queue. The subject is `<store> <queue name>`."""
    DEAD_LETTERS = "dead_letters"
    """A queue has dead letters.

    The problem's subject is the queue in which the messages failed, as `<store> <queue name>`.
    """


ROLE_CAUSES: Final = {
    Role.PREPARE: Cause.PREPARE_WORKER_MISSING,
    Role.FINISH: Cause.FINISH_WORKER_MISSING,
    Role.CALL: Cause.CALL_WORKER_MISSING,
    Role.SWEEP: Cause.SWEEPER_MISSING,
    Role.OBSERVE: Cause.OBSERVER_MISSING,
    Role.FLUSH: Cause.FLUSHER_MISSING,
    Role.TASKS: Cause.TASK_WORKER_MISSING,
}
"""For each kind of background process, the cause to report when no such process is running."""
PROCESS_CAUSES: Final = frozenset({*ROLE_CAUSES.values(), Cause.ALL_PROCESSES_MISSING})
SERVER_CAUSES: Final = frozenset(
    {Cause.DATABASE_UNREACHABLE, Cause.BROKER_UNREACHABLE, Cause.STORE_UNREACHABLE}
)
QUEUE_CAUSES: Final = frozenset({Cause.CONSUMER_MISSING, Cause.BACKLOG, Cause.DEAD_LETTERS})
