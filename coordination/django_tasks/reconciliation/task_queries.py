"""The reconciler's queries of one backend's tasks. Queue names here have no prefix."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any, Final

from django.db.models import BooleanField, Count, Func, Q, QuerySet
from django.utils import timezone

from coordination.connections.django_db.database import is_postgresql
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import results, row_states
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.core.transitions import QUEUED, TaskState
from coordination.django_tasks.indexes import STAGE, TaskStage
from coordination.django_tasks.remote_results import REPLY_TO
from coordination.django_tasks.tables import IS_OPEN, TaskRow, call_text
from coordination.queues.core.resent_ids import original_of, resent

BATCH: Final = 500
PAGE_ROWS: Final = 5_000
PRUNE_MARGIN: Final = timedelta(minutes=2)
FAILURE_LAG: Final = timedelta(seconds=30)
"""How long after its `finished_at` a failure may commit and still be counted."""

Receipts = dict[str, str]
"""The receipts of waiting tasks' last attempts, by the id of each task's message."""


class TaskQueries:
    """Reads tasks through small indexes. Only `count_unfinished` and `waiting` read the backlog."""

    def __init__(self, backend: QueueBackend) -> None:
        self._alias = backend.alias
        self._using = backend.database
        self._failures_from = timezone.now()
        self._counted_failures: Counter[str] = Counter()

    def queues_if_few(self, limit: int) -> set[str] | None:
        """Return the queues with open tasks, or None if the table has more than `limit` such."""
        rows = TaskRow.objects.using(self._using).filter(IS_OPEN).order_by("enqueued_at")
        calls = list(rows.values_list(call_text("backend"), call_text("queue"))[: limit + 1])
        if len(calls) > limit:
            return None
        return {name for alias, name in calls if alias == self._alias}

    def count_unfinished(self) -> dict[str, int]:
        """Return how many tasks of each queue should have a message."""
        has_message = row_states.in_any(QUEUED | {TaskState.RUNNING}, using=self._using)
        rows = self._rows().filter(IS_OPEN, has_message)
        return dict(rows.values_list("queue_name").annotate(Count("pk")))

    def new_failures(self) -> Counter[str]:
        """Return how many tasks of each queue were cancelled or have failed since the last call."""
        next_from = max(self._failures_from, timezone.now() - FAILURE_LAG)
        failed = self._rows().filter(status="FAILED", finished_at__gte=self._failures_from)
        counts = list(
            failed.values_list("queue_name").annotate(
                total=Count("pk"), recent=Count("pk", filter=Q(finished_at__gte=next_from))
            )
        )
        failures = Counter({name: total for name, total, _ in counts}) - self._counted_failures
        self._counted_failures = Counter({name: recent for name, _, recent in counts})
        self._failures_from = next_from
        return failures

    def with_obsolete_messages(self) -> dict[str, list[TaskRow]]:
        """Return the cancelled and retried tasks whose old messages may remain, by queue."""
        flagged = self._rows().filter(has_obsolete_message=True).order_by("enqueued_at")
        by_queue = defaultdict(list)
        for row in flagged.defer("call", "value", "workers"):
            by_queue[row.queue_name].append(row)
        return dict(by_queue)

    def waiting(self, queue: str, *, since: datetime | None = None) -> Iterator[Receipts]:
        """Yield pages of the tasks that wait in a queue, and were enqueued from `since` on."""
        is_queued = row_states.in_any(QUEUED, using=self._using)
        rows = self._rows().filter(IS_OPEN, is_queued, queue_name=queue)
        rows = rows.order_by("enqueued_at", "pk")
        rest = rows if since is None else rows.filter(enqueued_at__gte=since)
        while True:
            page = list(rest.values_list("pk", "retries", "receipt", "enqueued_at")[:PAGE_ROWS])
            yield {resent(id_, retries): receipt for id_, retries, receipt, _ in page}
            if len(page) < PAGE_ROWS:
                return
            last_id, _, _, last_at = page[-1]
            rest = rows.filter(enqueued_at__gte=last_at)
            rest = rest.exclude(enqueued_at=last_at, pk__lte=last_id)

    def unfinished_of(self, queue: str, message_ids: Sequence[str]) -> Receipts:
        """Return those tasks of these messages that have no recorded end."""
        receipts = {}
        for start in range(0, len(message_ids), BATCH):
            ids = [original_of(message) for message in message_ids[start : start + BATCH]]
            rows = self._rows().filter(pk__in=ids, queue_name=queue)
            # A condition on the status could make the database read an index of the backlog.
            for row in rows.only("retries", "receipt", "status"):
                if row.status in row_states.OPEN_STATUSES:
                    receipts[row.message_id] = row.receipt
        return {id_: receipts[id_] for id_ in message_ids if id_ in receipts}

    def lost_finally(self) -> list[str]:
        """Return the ids of this project's tasks whose worker was lost in the last attempt."""
        rows = self._rows().filter(row_states.in_any({TaskState.LOST_FINALLY}, using=self._using))
        if is_postgresql(self._using):
            is_running = f"{STAGE} = {TaskStage.RUNNING:d}"  # the form that has an index
            rows = rows.filter(Func(template=is_running, output_field=BooleanField()))
        else:
            rows = rows.filter(IS_OPEN)
        return list(rows.exclude(call__has_key=REPLY_TO).values_list("pk", flat=True)[:BATCH])

    def postpone_pruning(self) -> None:
        """Keep the tasks that wait for long, so that they can still be cancelled."""
        expiring = self._rows().filter(
            IS_OPEN, status=results.READY, forget_at__lt=timezone.now() + PRUNE_MARGIN
        )
        ids = list(expiring.order_by("forget_at").values_list("pk", flat=True))
        for start in range(0, len(ids), BATCH):
            with read_committed(self._using):
                batch = expiring.filter(pk__in=ids[start : start + BATCH])
                batch.update(forget_at=results.prune_at() + PRUNE_MARGIN)

    def _rows(self) -> QuerySet[Any]:
        rows = TaskRow.objects.using(self._using).filter(call__backend=self._alias)
        return rows.annotate(queue_name=call_text("queue"))
