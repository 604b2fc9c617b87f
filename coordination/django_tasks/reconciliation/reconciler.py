"""Ends the tasks whose messages are gone, and deletes the messages that are obsolete.

A mistake here loses no task: if its message arrives after all, a discarded task runs.
"""

import logging
import math
import threading
from collections.abc import Iterator, Mapping, Sequence, Set
from datetime import timedelta
from typing import Any, Final

from django.db.models import QuerySet
from django.utils import timezone

from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import remote_results, result_changes, results, row_states
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.core.transitions import QUEUED, TaskEvent
from coordination.django_tasks.reconciliation.message_search import MessageSearch, Whereabouts
from coordination.django_tasks.tables import IS_OPEN, TaskRow, call_text
from coordination.observing.poller import Poller
from coordination.observing.polling_loop import DueWork, run_when_due
from coordination.queues.bulk.steps import run_steps
from coordination.queues.core.resent_ids import original_of, resent
from coordination.queues.core.types import MessageKey, QueueStats
from coordination.queues.stores.declaration_cache import get_declaration
from coordination.runtime import clock

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 5.0
BUSY_SHARE: Final = 0.05
PAUSE_MAX_S: Final = 45.0
"""With a backlog, the loop works for this share of its time, but pauses no longer than this."""
RESCAN_S: Final = 600.0
"""How often a queue is searched although its totals show no removal, as after a restore."""
PRUNE_MARGIN: Final = timedelta(minutes=2)
BATCH: Final = 500
NEXT_DUE: Final = """
SELECT min(enqueued_at) + interval '2 s' FROM concord_task
WHERE finished_at IS NULL OR has_obsolete_message"""


class TaskReconciler:
    """Reconciles the queues of one backend. Any number of them may run."""

    def __init__(self, backend: QueueBackend, poller: Poller | None = None) -> None:
        self.name = f"Reconciling the tasks of {backend.alias!r}"
        self._backend = backend
        self._poller = poller
        self._queues: dict[str, _QueueReconciler] = {}
        self._paused_until = -math.inf

    def run(self, stop: threading.Event) -> None:
        """Reconcile while there are unfinished tasks, until `stop` is set."""
        # The index, unlike the table, shows that the columns exist.
        work = DueWork(sql=NEXT_DUE, poll_s=INTERVAL_S, table="concord_task_open")
        run_when_due(self.name, self._paced_step, work, poller=self._poller, stop=stop)

    def step(self) -> None:
        """Reconcile each queue that has an unfinished task or an obsolete message."""
        names = _open_rows(self._backend).values_list("queue_name", flat=True).distinct()
        self._queues = {
            name: self._queues.get(name) or _QueueReconciler(self._backend, name) for name in names
        }
        for reconciler in self._queues.values():
            reconciler.step()

    def _paced_step(self) -> int:
        started = clock.monotonic()
        if started < self._paused_until:
            return 0
        try:
            self.step()
        finally:
            self._paused_until = started + min(
                (clock.monotonic() - started) / BUSY_SHARE, PAUSE_MAX_S
            )
        return 0


class _QueueReconciler:
    def __init__(self, backend: QueueBackend, name: str) -> None:
        self._using = backend.database
        self._queue = backend.queue(name)
        self._rows = _open_rows(backend).filter(queue_name=name)
        self._search = MessageSearch(self._queue, self._using)
        self._searched: QueueStats | None = None

    def step(self) -> None:
        self._receive_results()
        self._keep_waiting_rows()
        stats = self._queue.stats()
        flagged = self._rows.filter(has_obsolete_message=True)
        changed = list(flagged.defer("call", "value", "workers"))
        if not (changed or _may_have_lost_messages(self._searched, stats)):
            return
        waiting = self._rows.filter(row_states.in_any(QUEUED, using=self._using))
        receipts = {
            resent(id_, retries): receipt
            for id_, retries, receipt in waiting.values_list("pk", "retries", "receipt")
        }
        obsolete = {id_ for row in changed for id_ in _obsolete_ids(row)}
        cancelled = obsolete & {row.message_id for row in changed}
        whereabouts = self._search.find(
            receipts.keys(), cancelled=cancelled, replaced=obsolete - cancelled
        )
        if whereabouts.gone and not self._receive_results():
            return
        self._end_tasks(receipts, whereabouts)
        gone = whereabouts.gone | self._delete_messages(obsolete, whereabouts)
        cleared = [row for row in changed if gone.issuperset(_obsolete_ids(row))]
        for start in range(0, len(cleared), BATCH):
            batch = cleared[start : start + BATCH]
            versions = {row.pk: (row.retries, row.is_cancelled) for row in batch}
            result_changes.clear_obsolete(versions, using=self._using)
        self._searched = stats

    def _receive_results(self) -> bool:
        """Save the results from other projects' workers, and return whether none is left."""
        store = self._queue.store
        if store.database is not None:
            return True  # every worker writes the rows in that database
        return remote_results.receive(store.alias, using=self._using)

    def _keep_waiting_rows(self) -> None:
        """Postpone the pruning of tasks that wait for long, so that they can still be cancelled."""
        expiring = self._rows.filter(
            status=results.READY, forget_at__lt=timezone.now() + PRUNE_MARGIN
        )
        ids = list(expiring.values_list("pk", flat=True))
        for start in range(0, len(ids), BATCH):
            with read_committed(self._using):
                batch = expiring.filter(pk__in=ids[start : start + BATCH])
                batch.update(forget_at=results.prune_at() + PRUNE_MARGIN)

    def _end_tasks(self, receipts: Mapping[str, str], whereabouts: Whereabouts) -> None:
        why = (
            f"Its message has left queue {self._queue.name!r}: it was purged, has expired or was "
            "lost."
        )
        self._end(whereabouts.gone, receipts, TaskEvent.DISCARD, why)
        self._end(whereabouts.gone, receipts, TaskEvent.ABANDON, why)
        dead_letters = self._queue.declared.dead_letter or ""
        dead = {message.id for message in whereabouts.found.get(dead_letters, ())}
        why = f"Its message became a dead letter in queue {dead_letters!r}, which has the error."
        self._end(dead, receipts, TaskEvent.DEAD_LETTER, why)

    def _end(
        self, messages: Set[str], receipts: Mapping[str, str], event: TaskEvent, why: str
    ) -> None:
        ids = [original_of(message) for message in messages if message in receipts]
        using = self._using
        ended = 0
        for start in range(0, len(ids), BATCH):
            with read_committed(using):
                batch = ids[start : start + BATCH]
                rows = result_changes.lock(batch, event, using=using)
                if event is TaskEvent.DISCARD:
                    rows = [row for row in rows if not _has_failed_attempt(row)]
                unchanged = [row for row in rows if receipts.get(row.message_id) == row.receipt]
                result_changes.end(unchanged, event, why, using=using)
            ended += len(unchanged)
        if ended:
            logger.warning("%s: %s tasks have ended. For each: %s", self._queue, ended, why)

    def _delete_messages(self, obsolete: Set[str], whereabouts: Whereabouts) -> set[str]:
        deleted: set[str] = set()
        for name, messages in whereabouts.found.items():
            keys = sorted(
                (message.seq, message.id)
                for message in messages
                if message.id in obsolete and not message.in_flight
            )
            if keys and self._delete(name, keys) == len(keys):
                deleted.update(id_ for _, id_ in keys)
        return deleted

    def _delete(self, name: str, keys: Sequence[MessageKey]) -> int:
        store = self._queue.store
        source = get_declaration(store, name, {})
        metadata = {"actor": "", "reason": "the task was cancelled or retried"}
        return run_steps(
            lambda op, size, cursor, _: store.transfer(
                source,
                keys,
                to=None,
                op=op,
                limit=size,
                cursor=cursor,
                dead_letters_of=None,
                metadata=metadata,
            ),
            store=store,
            limit=None,
            progress=None,
        )


def _open_rows(backend: QueueBackend) -> QuerySet[Any]:
    rows = TaskRow.objects.using(backend.database).filter(IS_OPEN, call__backend=backend.alias)
    return rows.annotate(queue_name=call_text("queue"))


def _has_failed_attempt(row: TaskRow) -> bool:
    return bool(row.workers and row.errors)


def _obsolete_ids(row: TaskRow) -> Iterator[str]:
    for number in range(row.retries + 1):
        if results.is_obsolete(row, number):
            yield resent(row.pk, number)


def _may_have_lost_messages(before: QueueStats | None, now: QueueStats) -> bool:
    """Return whether a message may have left the queue without an ack since `before`."""
    if before is None or before.totals is None or now.totals is None:
        return True
    if now.held == 0 or (now.at - before.at).total_seconds() > RESCAN_S:
        return True
    if now.totals.published < before.totals.published:  # the store has lost data
        return True
    removals = ("purged", "expired", "moved_out", "dead")
    return any(getattr(now.totals, name) != getattr(before.totals, name) for name in removals)
