"""Enums for Concord's health report: the overall status, and the causes of problems.

Their string values are stored and exported, so they must not change.
"""

from enum import StrEnum
from typing import Final

from coordination.workers.supervisor.roles import Role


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
    """The codes of the kinds of health problem, each of which a module in `rules` defines.

    Root causes are declared first, and problems with the same status are listed in this order.
    `Problem.subject` is empty unless the member's docstring says what it holds.
    """

    DATABASE_UNREACHABLE = "database_unreachable"
    """The problem's subject is the database's alias in `DATABASES`."""
    BROKER_UNREACHABLE = "broker_unreachable"
    STORE_UNREACHABLE = "store_unreachable"
    """The problem's subject is the store's alias in `STORES`."""
    CACHE_UNREACHABLE = "cache_unreachable"
    """The problem's subject is the cache's alias in `CACHES`."""
    NOT_MIGRATED = "not_migrated"
    """The problem's subject is the database's alias in `DATABASES`."""
    GRANT_MISSING = "grant_missing"
    """The problem's subject is the database's alias in `DATABASES`."""
    COMMIT_UNSUPPORTED = "commit_unsupported"
    """A database in ATOMIC_DATABASES cannot share a commit. The subject is its alias."""
    SESSIONS_BLOCKED = "sessions_blocked"
    """The problem's subject is the database's alias in `DATABASES`."""
    DATABASE_SLOW = "database_slow"
    """The problem's subject is the database's alias in `DATABASES`."""
    KEY_MISSING = "key_missing"
    """The problem's subject is `encryption` or `signing`, and the key's id if that is known."""
    CALLS_REJECTED = "calls_rejected"
    """Workers have rejected messages for Concord's Celery tasks. The subject is their node."""
    ALL_PROCESSES_MISSING = "all_processes_missing"
    PREPARE_WORKER_MISSING = "prepare_worker_missing"
    FINISH_WORKER_MISSING = "finish_worker_missing"
    CALL_WORKER_MISSING = "call_worker_missing"
    PARTICIPANT_WORKER_MISSING = "participant_worker_missing"
    """Another service has no Celery worker to run its part of transactions.

    The problem's subject is the Celery queue that has no worker.
    """
    SWEEPER_MISSING = "sweeper_missing"
    NEWER_FORMAT = "newer_format"
    """A newer release has stored the history in a format that this one cannot read."""
    OBSERVER_MISSING = "observer_missing"
    OBSERVER_LAGGING = "observer_lagging"
    FLUSHER_MISSING = "flusher_missing"
    TASK_WORKER_MISSING = "task_worker_missing"
    """If other queues have a worker, the problem's subject is `<backend> <queue name>`."""
    CONSUMER_STOPPED = "consumer_stopped"
    """A declared consumer is not running. The subject is `<store> <queue name>`."""
    MODULE_SKIPPED = "module_skipped"
    """A module's periodic tasks or consumers are not loaded. The subject is its dotted name."""
    QUEUE_STALLED = "queue_stalled"
    """Handlers hang, are skipped or cannot start. The subject is `<store> <queue name>`."""
    CONSUMER_MISSING = "consumer_missing"
    """Messages wait in a queue that has no consumer. The subject is `<store> <queue name>`."""
    DATA_ABANDONED = "data_abandoned"
    """Changed settings no longer lead to a store's data. The subject is its former alias."""
    DATA_LOST = "data_lost"
    """A store forgot state or went back in time. The problem's subject is the store."""
    VERDICT_VIOLATED = "verdict_violated"
    """The problem's subject is the name of the violated guarantee, such as `atomicity`."""
    VERDICT_OVERDUE = "verdict_overdue"
    """The problem's subject is the name of the guarantee that was not checked in time."""
    ORPHAN_BRANCH = "orphan_branch"
    """A prepared branch has no transaction. The subject is its database or store."""
    COMMITS_STOPPED = "commits_stopped"
    ABORTS_SPIKING = "aborts_spiking"
    PARTICIPANT_FAILING = "participant_failing"
    IN_DOUBT = "in_doubt"
    STUCK = "stuck"
    HEURISTIC = "heuristic"
    DEADLOCK = "deadlock"
    LOCK_STUCK = "lock_stuck"
    """The waiters of a lock keep timing out. The problem's subject is the lock's key."""
    CACHE_UNFLUSHED = "cache_unflushed"
    """A write-back cache is late in writing its changes to the database.

    The problem's subject is the cache's alias in `CACHES`.
    """
    CACHE_DEAD_LETTERS = "cache_dead_letters"
    """A write-back cache's source has rejected changes. The subject is the cache's alias."""
    OUTBOX_STALLED = "outbox_stalled"
    """The subject is a database's alias, `<alias> celery`, or the path of a follow-up task."""
    CELERY_WORKER_MISSING = "celery_worker_missing"
    """Due tasks of CELERY_OUTBOX wait without a worker. The subject is the Celery queue."""
    CELERY_TASKS_HELD = "celery_tasks_held"
    """No evidence says whether to send tasks again. The subject is the Celery queue."""
    CELERY_TASKS_LOST = "celery_tasks_lost"
    """Unfinished tasks are not sent again. The subject is the Celery queue."""
    CELERY_TASK_FAILING = "celery_task_failing"
    """A task of CELERY_OUTBOX keeps failing, for some inputs or all. The subject is its name."""
    CELERY_TASKS_FAILED = "celery_tasks_failed"
    """Tasks have failed for good. It is always a notice. The subject is the Celery queue."""
    CELERY_TASKS_DISCARDED = "celery_tasks_discarded"
    """A purge or a limit has removed tasks. It is always a notice. The subject is their queue."""
    CELERY_BEAT_STOPPED = "celery_beat_stopped"
    """No Celery beat advances a schedule. The subject is the id that `concord beats` lists."""
    CELERY_BEAT_FAILING = "celery_beat_failing"
    """A running Celery beat cannot send some of its entries. The subject is the beat's id."""
    SCHEDULE_OVERDUE = "schedule_overdue"
    """A periodic task's run was not enqueued. The subject is the schedule's key."""
    SCHEDULE_FAILED = "schedule_failed"
    """A periodic task's last run has failed. The subject is the schedule's key."""
    QUEUE_FAILING = "queue_failing"
    """A queue, or one of its tasks, keeps failing. The subject is `<store> <queue name>`."""
    BACKLOG = "backlog"
    """Messages wait too long or pile up in a queue. The subject is `<store> <queue name>`."""
    DEAD_LETTERS = "dead_letters"
    """A queue has dead letters.

    The problem's subject is the queue in which the messages failed, as `<store> <queue name>`.
    """
    LONG_POSTPONED = "long_postponed"
    """A handler has postponed a message for very long. The subject is `<store> <queue name>`."""
    VACUUM_BLOCKED = "vacuum_blocked"
    """An old snapshot keeps dead rows. The subject is the database's alias in `DATABASES`."""
    EVENTS_DROPPED = "events_dropped"
    """A cap has dropped events before the observer read them. It is always a notice."""


ROLE_CAUSES: Final = {
    Role.PREPARE: Cause.PREPARE_WORKER_MISSING,
    Role.FINISH: Cause.FINISH_WORKER_MISSING,
    Role.CALL: Cause.CALL_WORKER_MISSING,
    Role.SWEEP: Cause.SWEEPER_MISSING,
    Role.OBSERVE: Cause.OBSERVER_MISSING,
    Role.FLUSH: Cause.FLUSHER_MISSING,
    Role.TASKS: Cause.TASK_WORKER_MISSING,
    Role.CONSUME: Cause.CONSUMER_STOPPED,
}
"""For each kind of background process, the cause to report when no such process is running."""
PROCESS_CAUSES: Final = frozenset({*ROLE_CAUSES.values(), Cause.ALL_PROCESSES_MISSING})
SERVER_CAUSES: Final = frozenset(
    {
        Cause.DATABASE_UNREACHABLE,
        Cause.BROKER_UNREACHABLE,
        Cause.STORE_UNREACHABLE,
        Cause.CACHE_UNREACHABLE,
    }
)
QUEUE_CAUSES: Final = frozenset({Cause.CONSUMER_MISSING, Cause.BACKLOG, Cause.DEAD_LETTERS})
CELERY_TASK_CAUSES: Final = frozenset(
    {
        Cause.CELERY_WORKER_MISSING,
        Cause.CELERY_TASKS_HELD,
        Cause.CELERY_TASKS_LOST,
        Cause.CELERY_TASK_FAILING,
        Cause.CELERY_TASKS_FAILED,
        Cause.CELERY_TASKS_DISCARDED,
    }
)
ABORT_CAUSES: Final = frozenset(
    {Cause.COMMITS_STOPPED, Cause.ABORTS_SPIKING, Cause.PARTICIPANT_FAILING}
)
UNFINISHED_CAUSES: Final = frozenset({Cause.IN_DOUBT, Cause.STUCK})
TRANSACTION_CAUSES: Final = UNFINISHED_CAUSES | ABORT_CAUSES
DELAY_CAUSES: Final = TRANSACTION_CAUSES | {
    Cause.SESSIONS_BLOCKED,
    Cause.DATABASE_SLOW,
    Cause.OBSERVER_LAGGING,
    Cause.VERDICT_OVERDUE,
    Cause.OUTBOX_STALLED,
    Cause.CELERY_WORKER_MISSING,
    Cause.CELERY_TASK_FAILING,
    Cause.QUEUE_STALLED,
    Cause.CONSUMER_MISSING,
    Cause.QUEUE_FAILING,
    Cause.BACKLOG,
    Cause.CELERY_BEAT_STOPPED,
    Cause.CELERY_BEAT_FAILING,
    Cause.SCHEDULE_OVERDUE,
    Cause.CACHE_UNFLUSHED,
}
"""The problems that a server's outage leaves behind, and that end once the work has caught up."""
CELERY_WORKER_CAUSES: Final = frozenset(
    {
        Cause.PREPARE_WORKER_MISSING,
        Cause.FINISH_WORKER_MISSING,
        Cause.CALL_WORKER_MISSING,
        Cause.PARTICIPANT_WORKER_MISSING,
    }
)
KEY_CHECK_ID, GRANT_CHECK_ID = "concord.W181", "concord.W182"
"""Silencing one of these checks removes its cause, for a process that is meant to have less."""
SLOW_CHECK_ID: Final = "concord.W184"
"""Silencing this check removes its cause, for a database that is far away on purpose."""
