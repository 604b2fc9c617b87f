"""The names, help texts and labels of the Prometheus metrics. This module does no I/O.

No label has unbounded values, such as transaction ids or lock names, because Prometheus keeps one
time series for each value.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
    SummaryMetricFamily,
)

from coordination.base.observer.metric_totals import EVENTS_PREFIX
from coordination.base.observer.verdict_state import VerdictState
from coordination.health.types import Cause, Health, HealthStatus
from coordination.metrics.queries import (
    CacheMetrics,
    LockMetrics,
    MetricsSnapshot,
    QueueMetrics,
    VerdictMetrics,
)
from coordination.transactions.observe.rollups import WINDOWS_MS
from coordination.transactions.observe.writer import TOTALS
from coordination.workers.heartbeats.types import ProcessStatus


def families(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    """Yield all metric families. A metric whose value is unknown is omitted."""
    yield from _health(snapshot.health)
    yield from _failing_work(snapshot.health)
    yield from _events(snapshot)
    yield from _transactions(snapshot)
    yield from _verdicts(snapshot.verdicts)
    yield from _locks(snapshot.locks)
    yield from _queues(snapshot.queues)
    yield from _caches(snapshot.caches)
    yield from _workers(snapshot.workers)
    yield from _task_workers(snapshot.task_workers)


def _gauge(name: str, text: str, value: float | None) -> Iterator[Metric]:
    if value is not None:
        yield GaugeMetricFamily(f"concord_{name}", text, value=value)


def _health(health: Health) -> Iterator[Metric]:
    yield from _gauge("health_status", "0 if ok, 1 if degraded, 2 if down.", health.status.severity)
    family = GaugeMetricFamily(
        "concord_health_problems",
        "Current problems, by their root cause and their status.",
        labels=["cause", "status"],
    )
    counts = Counter((problem.cause, problem.status) for problem in health.problems)
    for cause in Cause:
        for status in (HealthStatus.DEGRADED, HealthStatus.DOWN):
            family.add_metric([cause.value, status.value], counts[cause, status])
    yield family


def _failing_work(health: Health) -> Iterator[Metric]:
    failing = GaugeMetricFamily(
        "concord_queue_failing", "1 while a queue's work keeps failing.", labels=["store", "queue"]
    )
    for key in sorted(health.failing_queues):
        failing.add_metric(key.split(" ", 1), 1)
    yield failing
    for cause, text in (
        (Cause.SCHEDULE_OVERDUE, "1 while a periodic task's run is overdue."),
        (Cause.SCHEDULE_FAILED, "1 from a periodic task's failure until its next success."),
    ):
        family = GaugeMetricFamily(f"concord_{cause}", text, labels=["task"])
        for problem in health.problems_and_symptoms:
            if problem.cause is cause:
                family.add_metric([problem.subject], 1)
        yield family


def _events(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    family = CounterMetricFamily(
        "concord_events", "Events processed by the observer, by kind.", labels=["kind"]
    )
    for name, value in sorted(snapshot.totals.items()):
        if name.startswith(EVENTS_PREFIX):
            family.add_metric([name.removeprefix(EVENTS_PREFIX)], value)
    yield family
    yield from _gauge(
        "observer_silent_seconds", "Seconds since an observer last reported.", snapshot.silent_s
    )


def _transactions(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    unfinished = snapshot.unfinished
    yield from _gauge(
        "transactions_unfinished", "Transactions that have not finished.", unfinished.total
    )
    yield from _gauge(
        "transactions_unfinished_oldest_seconds",
        "Age of the oldest unfinished transaction.",
        unfinished.oldest_s or 0,
    )
    yield from _gauge(
        "transactions_in_doubt",
        "Transactions that have a prepared branch but no outcome.",
        unfinished.in_doubt,
    )
    yield from _gauge(
        "transactions_in_doubt_oldest_seconds",
        "Seconds since the oldest in-doubt transaction was prepared.",
        unfinished.in_doubt_s or 0,
    )
    yield from _gauge(
        "transactions_stuck",
        "Transactions that make no progress and need an operator.",
        unfinished.stuck,
    )
    yield from _gauge(
        "sweep_late_seconds",
        "Seconds for which the sweeper's next step has been overdue.",
        unfinished.overdue_s or 0,
    )
    yield from _decisions(
        {key: snapshot.totals.get(TOTALS + key, 0) for key in _TRANSACTION_TOTALS}
    )


_TRANSACTION_TOTALS: Final = (
    "begun",
    "committed",
    "aborted",
    "decide_ms_sum",
    "window_ms_sum",
    "window_longer",
    *WINDOWS_MS.values(),
)


def _decisions(sums: dict[str, int]) -> Iterator[Metric]:
    yield CounterMetricFamily(
        "concord_transactions_begun", "Transactions started.", value=sums["begun"]
    )
    decided = CounterMetricFamily(
        "concord_transactions_decided", "Transactions decided, by outcome.", labels=["outcome"]
    )
    for outcome in ("committed", "aborted"):
        decided.add_metric([outcome], sums[outcome])
    yield decided
    yield SummaryMetricFamily(
        "concord_transaction_decision_seconds",
        "Time from the start of a transaction to its decision.",
        count_value=sums["committed"] + sums["aborted"],
        sum_value=sums["decide_ms_sum"] / 1000,
    )
    cumulative, buckets = 0, []
    for bound_ms, column in WINDOWS_MS.items():
        cumulative += sums[column]
        buckets.append((str(bound_ms / 1000), cumulative))
    yield HistogramMetricFamily(
        "concord_transaction_applying_seconds",
        "Time from the decision of a transaction until all its branches have finished.",
        buckets=[*buckets, ("+Inf", cumulative + sums["window_longer"])],
        sum_value=sums["window_ms_sum"] / 1000,
    )


def _verdicts(rows: tuple[VerdictMetrics, ...]) -> Iterator[Metric]:
    # Not a StateSet, because that would give a label the same name as the metric.
    states = GaugeMetricFamily(
        "concord_verdict",
        "1 for the current state of each checked guarantee, 0 for its other states.",
        labels=["promise", "state"],
    )
    violations = GaugeMetricFamily(
        "concord_violations",
        "Violations of a guarantee that have not been acknowledged.",
        labels=["promise"],
    )
    for row in rows:
        for state in VerdictState:
            states.add_metric([row.name, state.value], state is row.state)
        violations.add_metric([row.name], row.violations)
    yield from (states, violations)


def _locks(rows: tuple[LockMetrics, ...]) -> Iterator[Metric]:
    labels = ["store", "kind"]
    held = GaugeMetricFamily("concord_locks_held", "Grants that are currently held.", labels=labels)
    waiting = GaugeMetricFamily(
        "concord_locks_waiting", "Acquire requests that are currently waiting.", labels=labels
    )
    oldest = GaugeMetricFamily(
        "concord_locks_waiting_oldest_seconds",
        "Seconds for which the oldest acquire request has waited.",
        labels=labels,
    )
    for row in rows:
        held.add_metric([row.store, row.kind], row.held)
        waiting.add_metric([row.store, row.kind], row.waiting)
        oldest.add_metric([row.store, row.kind], row.oldest_s or 0)
    yield from (held, waiting, oldest)


def _queues(rows: tuple[QueueMetrics, ...]) -> Iterator[Metric]:
    labels = ["store", "queue"]
    messages = GaugeMetricFamily(
        "concord_queue_messages",
        "Messages in a queue, by state. Dead messages are in its dead-letter queue.",
        labels=[*labels, "state"],
    )
    oldest = GaugeMetricFamily(
        "concord_queue_oldest_seconds",
        "Seconds for which the oldest ready message has waited.",
        labels=labels,
    )
    passed = CounterMetricFamily(
        "concord_queue_messages_passed",
        "Messages that were published, acked, dead-lettered or expired.",
        labels=[*labels, "how"],
    )
    failed = CounterMetricFamily(
        "concord_queue_attempts_failed",
        "Attempts that ended in a retry or a dead letter.",
        labels=labels,
    )
    for row in rows:
        if row.failed is not None:
            failed.add_metric([row.store, row.name], row.failed)
        for state in ("ready", "delayed", "in_flight", "dead"):
            messages.add_metric([row.store, row.name, state], getattr(row, state))
        oldest.add_metric([row.store, row.name], row.oldest_s or 0)
        for event in ("published", "acked", "died", "expired"):
            if getattr(row, event) is not None:
                passed.add_metric([row.store, row.name, event], getattr(row, event))
    yield from (messages, oldest, passed, failed)


def _caches(rows: tuple[CacheMetrics, ...]) -> Iterator[Metric]:
    reads = CounterMetricFamily(
        "concord_cache_reads",
        "Cache reads by result: a hit in the process (copy), a hit in the store (store) or a "
        "miss (none).",
        labels=["cache", "answer"],
    )
    unflushed = GaugeMetricFamily(
        "concord_cache_unflushed",
        "Write-back changes that have not been written to the database yet.",
        labels=["cache"],
    )
    oldest = GaugeMetricFamily(
        "concord_cache_unflushed_oldest_seconds",
        "Age of the oldest unflushed write-back change.",
        labels=["cache"],
    )
    for row in rows:
        for result, count in (("copy", row.copies), ("store", row.fetched), ("none", row.absent)):
            reads.add_metric([row.key, result], count)
        if row.unflushed is not None:
            unflushed.add_metric([row.key], row.unflushed)
            oldest.add_metric([row.key], row.unflushed_s or 0)
    yield from (reads, unflushed, oldest)


def _task_workers(reports: Sequence[ProcessStatus]) -> Iterator[Metric]:
    if reports:
        slots = sum(report.slots for report in reports)
        running = sum(report.busy for report in reports)
        yield from _gauge("task_slots", "Django's tasks that the workers can run at once.", slots)
        yield from _gauge("tasks_running", "Django's tasks that are running.", running)


def _workers(consumers: Mapping[str, int] | None) -> Iterator[Metric]:
    family = GaugeMetricFamily(
        "concord_workers", "Celery workers that consume from a queue.", labels=["queue"]
    )
    for queue, count in sorted((consumers or {}).items()):
        family.add_metric([queue], count)
    yield family
