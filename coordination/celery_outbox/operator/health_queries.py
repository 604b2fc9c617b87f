"""Reads what health must know of one database's rows."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, NamedTuple

from django.db.models import Count, F, Max

from coordination import conf
from coordination.celery_outbox.core.loss_rules import LEASE_US
from coordination.celery_outbox.core.reasons import DROP_REASONS
from coordination.celery_outbox.core.states import UNFINISHED, WITH_ERROR, CeleryState, LossReason
from coordination.celery_outbox.core.symptoms import (
    FailedRun,
    LastRetry,
    QueueWait,
    RowGroup,
    SuccessfulRuns,
)
from coordination.celery_outbox.operator import databases
from coordination.celery_outbox.operator.samples import by_due, ended_since
from coordination.celery_outbox.operator.unstarted_rows import unstarted
from coordination.celery_outbox.row_changes import messages
from coordination.celery_outbox.tables import CeleryMessage, CeleryWorker

SAMPLE_ROWS: Final = 1_000
"""Counting stops above this number."""
ENDED_ROWS: Final = 20_000
FAILURE_WINDOW_US: Final = 3_600_000_000


class _AgedRow(NamedTuple):
    queue: str
    task: str
    error: str
    age_us: int
    reason: str = ""


@dataclass(frozen=True, slots=True)
class OutboxSymptoms:
    """The queries of one look at one database. They raise `DATABASE_ERRORS`."""

    using: str
    now_us: int

    @classmethod
    def of(cls, using: str) -> OutboxSymptoms:
        """Begin a look at the database's present time."""
        return cls(using, databases.now_us(using))

    def unsent(self, *, after_ms: int) -> list[RowGroup]:
        """Return the saved rows that have waited this long."""
        columns = ("queue", "task", "error", "created_us", "sent_us", "started_us", "due_us")
        (saved,) = unstarted(self.using, CeleryState.SAVED, now_us=self.now_us)
        sample = saved.values_list(*columns)[: SAMPLE_ROWS + 1]
        waiting = []
        for queue, task, stored_error, created_us, sent_us, started_us, due_us in sample:
            error = "" if stored_error in list(LossReason) else stored_error
            since_us = max(created_us, sent_us, started_us)
            if (sent_us or started_us) and not error:
                # It was saved again at `due_us`, which moves only once the sweeper tries to send.
                since_us = due_us
            if (age_us := self.now_us - since_us) >= after_ms * 1000:
                waiting.append(_AgedRow(queue, task, error, age_us))
        return _by_queue(waiting, is_capped=len(sample) > SAMPLE_ROWS)

    def awaiting_operator(self, state: CeleryState) -> list[RowGroup]:
        """Return the lost, the held or the failed rows."""
        since = "ended_us" if state is CeleryState.FAILED else "due_us"
        rows = by_due(self.using, state).annotate(age_us=self.now_us - F(since))
        if state is CeleryState.FAILED:  # Last week's failures must not hide today's.
            rows = rows.reverse()
        sample = rows.values_list(*_AgedRow._fields)[: SAMPLE_ROWS + 1]
        return _by_queue([_AgedRow(*row) for row in sample], is_capped=len(sample) > SAMPLE_ROWS)

    def dropped(self, *, within_ms: int) -> list[RowGroup]:
        """Return the rows that were discarded without an operator, by queue and reason.

        Each queue has its own sample, so that one which drops all day hides no other.
        """
        discarded = messages(self.using).filter(state=CeleryState.DISCARDED)
        groups = []
        for reason in DROP_REASONS:
            rows = discarded.filter(reason=reason).annotate(age_us=self.now_us - F("ended_us"))
            recent = rows.filter(ended_us__gte=self.now_us - within_ms * 1000)
            queues = rows.order_by("queue").values_list("queue", flat=True)
            queue = queues.first()
            while queue is not None:
                latest = recent.filter(queue=queue).order_by("-ended_us")
                sample = latest.values_list(*_AgedRow._fields)[: SAMPLE_ROWS + 1]
                is_capped = len(sample) > SAMPLE_ROWS
                groups += _by_queue([_AgedRow(*row) for row in sample], is_capped=is_capped)
                queue = queues.filter(queue__gt=queue).first()
        return groups

    def worker_silences(self) -> dict[str, int]:
        """Return how long ago each queue last had a worker. Only one database has these records."""
        workers = CeleryWorker.objects.using(self.using).filter(node=conf.current().node)
        last_seen = workers.values_list("queue").annotate(Max("seen_us"))
        return {queue: self._age_ms(seen_us) for queue, seen_us in last_seen}

    def waits(self, *, after_ms: int, ignored: Collection[str]) -> list[QueueWait]:
        """Return the other queues with a message that has been due for this long.

        Countdowns can fill either end of a queue, and another queue's backlog the start of the
        index on `due_us`, so all three are sampled.
        """
        queues = [queue for queue in self._queues_with_sent_rows(ignored) if queue not in ignored]
        if not queues:
            return []
        sent = by_due(self.using, CeleryState.SENT)
        samples = [sent]
        for queue in queues:
            in_order = sent.filter(queue=queue).order_by("priority", "created_us")
            samples += [in_order, in_order.reverse()]
        ages = defaultdict(list)
        for sample in samples:
            for queue, due_us in sample.values_list("queue", "due_us")[:SAMPLE_ROWS]:
                if due_us <= self.now_us:
                    ages[queue].append(self._age_ms(due_us - LEASE_US))
        waits = [QueueWait(name, max(ages[name]), min(ages[name])) for name in queues if ages[name]]
        return [wait for wait in waits if wait.oldest_ms >= after_ms]

    def drained_queues(self, *, within_ms: int) -> set[str]:
        """Return the queues from which another service has lately taken a message."""
        sample = ended_since(
            self.using,
            [CeleryState.HANDED_OVER],
            since_us=self.now_us - within_ms * 1000,
            now_us=self.now_us,
            limit=ENDED_ROWS,
        )
        parts = (part.values_list("queue", flat=True).distinct() for part in sample.parts)
        return {queue for part in parts for queue in part}

    def failures(self, *, before_ms: int = 0) -> list[FailedRun]:
        """Return the latest failed runs, and those that were the latest `before_ms` ago."""
        sample = ended_since(
            self.using,
            WITH_ERROR,
            since_us=self.now_us - FAILURE_WINDOW_US,
            now_us=self.now_us - before_ms * 1000,
            limit=SAMPLE_ROWS,
        )
        return [
            FailedRun(
                task=row.task,
                task_id=row.task_id,
                age_ms=self._age_ms(row.ended_us),
                error=row.error,
                is_retry=row.retries > 0,
                is_final=row.state == CeleryState.FAILED,
            )
            for row in sample.rows("task", "task_id", "ended_us", "error", "retries", "state")
        ]

    def last_retries(self, task_ids: Collection[str]) -> list[LastRetry]:
        """Return the retries of these tasks that have succeeded, or have yet to end."""
        # Without the node and the state, no other index than that on `task_id` can be chosen.
        retries = CeleryMessage.objects.using(self.using).filter(task_id__in=task_ids)
        columns = ("task_id", "state", "retries", "created_us", "eta_us", "ended_us")
        return [
            LastRetry(
                task_id=row.task_id,
                has_succeeded=row.state == CeleryState.SUCCEEDED,
                age_ms=self._age_ms(row.ended_us or row.eta_us or row.created_us),
            )
            for row in retries.exclude(state__in=WITH_ERROR).values_list(*columns, named=True)
            if row.retries and row.state in (*UNFINISHED, CeleryState.SUCCEEDED)
        ]

    def successes(
        self, tasks: Sequence[str], *, within_ms: int
    ) -> tuple[list[SuccessfulRuns], int]:
        """Return the latest successes of these names, and for how long back they are complete."""
        since_us = self.now_us - within_ms * 1000
        sample = ended_since(
            self.using,
            [CeleryState.SUCCEEDED],
            since_us=since_us,
            now_us=self.now_us,
            limit=ENDED_ROWS,
        )
        second = F("ended_us") - F("ended_us") % 1_000_000
        found = []
        for part in sample.parts:
            groups = part.filter(task__in=tasks).values("task", second=second)
            for group in groups.annotate(runs=Count("*"), last_us=Max("ended_us")):
                age_ms = self._age_ms(group["last_us"])
                found.append(SuccessfulRuns(group["task"], group["runs"], age_ms))
        return found, self._age_ms(max(sample.complete_from_us, since_us))

    def _queues_with_sent_rows(self, ignored: Collection[str]) -> Iterator[str]:
        sent = messages(self.using).filter(state=CeleryState.SENT)
        names = sent.order_by("queue").values_list("queue", flat=True)
        # A served queue has a dead entry for each task since an old snapshot, so the search leaves
        # its range of the index out. Only the database knows the order of the names.
        workers = CeleryWorker.objects.using(self.using).filter(queue__in=ignored)
        skipped = workers.order_by("queue").values_list("queue", flat=True).distinct()
        for after, before in pairwise(["", *filter(None, skipped), None]):
            between = names if before is None else names.filter(queue__lt=before)
            queue = after
            # One step in the index for each queue, where DISTINCT would read a whole backlog.
            while queue := between.filter(queue__gt=queue).first():
                yield queue

    def _age_ms(self, at_us: int) -> int:
        return (self.now_us - at_us) // 1000


def _by_queue(rows: Sequence[_AgedRow], *, is_capped: bool) -> list[RowGroup]:
    by_queue = defaultdict(list)
    for row in rows:
        by_queue[row.queue].append(row)
    return [
        RowGroup(
            queue=queue,
            rows=min(len(group), SAMPLE_ROWS),
            is_capped=is_capped,
            age_ms=max(row.age_us for row in group) // 1000,
            tasks=tuple(task for task, _count in Counter(row.task for row in group).most_common()),
            error=max(row.error for row in group),
            reason=Counter(row.reason for row in group).most_common(1)[0][0],
        )
        for queue, group in by_queue.items()
    ]
