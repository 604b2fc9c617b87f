"""A snapshot in which every metric has a value."""

from coordination.base.observer.verdict_state import VerdictState
from coordination.health.types import Cause, Health, HealthStatus, Problem
from coordination.metrics.queries import (
    CacheMetrics,
    LockMetrics,
    MetricsSnapshot,
    QueueMetrics,
    UnfinishedTransactionMetrics,
    VerdictMetrics,
)
from coordination.workers.heartbeats.types import ProcessKind, ProcessStatus

PROBLEMS = tuple(
    Problem(cause=cause, subject=subject, status=HealthStatus.DEGRADED)
    for cause, subject in [
        (Cause.QUEUE_FAILING, "redis emails"),
        (Cause.SCHEDULE_OVERDUE, "shop.tasks.report"),
        (Cause.SCHEDULE_FAILED, "shop.tasks.report"),
    ]
)
BUSY = MetricsSnapshot(
    health=Health(status=HealthStatus.DEGRADED, problems=PROBLEMS),
    totals={
        "events:lock.granted": 7,
        "events:counter.added": 2,
        "transactions:begun": 2,
        "transactions:window_10ms": 1,
    },
    unfinished=UnfinishedTransactionMetrics(1, 0.5, 1, 0.4, 0, 0.0),
    silent_s=0.2,
    verdicts=(VerdictMetrics("atomicity", 0, VerdictState.HOLDS),),
    locks=(LockMetrics("redis", "lock", 1, 1, 0.1),),
    queues=(QueueMetrics("redis", "emails", 1, 0, 0, 0, None, 1, 0, 0, 0, 2),),
    caches=(CacheMetrics("default", 1, 1, 0, 0, None),),
    workers={"bank.prepare": 2},
    task_workers=[ProcessStatus(kind=ProcessKind.PERFORM, host="a", pid=1, up_ms=1, slots=4)],
)
