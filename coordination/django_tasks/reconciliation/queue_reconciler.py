"""Looks up given tasks' messages, ends the tasks that have none, and deletes obsolete messages.

A mistake here loses no task: if its message arrives after all, a discarded task runs.
"""

import logging
from collections.abc import Iterator, Mapping, Sequence, Set

from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import remote_results, result_changes, results
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.core.transitions import TaskEvent
from coordination.django_tasks.reconciliation.message_search import MessageSearch, Whereabouts
from coordination.django_tasks.reconciliation.task_queries import BATCH, Receipts
from coordination.django_tasks.tables import TaskRow
from coordination.queues.bulk.steps import run_steps
from coordination.queues.core.resent_ids import original_of, resent
from coordination.queues.core.types import MessageKey
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.declaration_cache import get_declaration

logger = logging.getLogger(__name__)


class QueueReconciler:
    """Reconciles the tasks of one queue."""

    def __init__(self, backend: QueueBackend, name: str) -> None:
        self._backend = backend
        self._using = backend.database
        self._queue = backend.queue(name)
        self._search = MessageSearch(self._queue, self._using)

    def reconcile(self, receipts: Receipts, changed: Sequence[TaskRow] = ()) -> int | None:
        """Reconcile waiting tasks, and the `changed` ones, which were cancelled or retried.

        Return how many tasks have ended, or None if other projects' results must be saved first.
        """
        obsolete = {id_ for row in changed for id_ in _obsolete_ids(row)}
        cancelled = obsolete & {row.message_id for row in changed}
        whereabouts = self._search.find(
            receipts.keys(), cancelled=cancelled, replaced=obsolete - cancelled
        )
        has_dead_letters = bool(whereabouts.found.get(self._queue.declared.dead_letter or ""))
        if (whereabouts.gone or has_dead_letters) and not receive_results(self._backend):
            return None
        ended = self._end_tasks(receipts, whereabouts)
        gone = whereabouts.gone | self._delete_messages(obsolete, whereabouts)
        cleared = [row for row in changed if gone.issuperset(_obsolete_ids(row))]
        for start in range(0, len(cleared), BATCH):
            batch = cleared[start : start + BATCH]
            versions = {row.pk: (row.retries, row.is_cancelled) for row in batch}
            result_changes.clear_obsolete(versions, using=self._using)
        return ended

    def _end_tasks(self, receipts: Mapping[str, str], whereabouts: Whereabouts) -> int:
        why = (
            f"Its message has left queue {self._queue.name!r}: it was purged or moved, has "
            "expired or was lost."
        )
        ended = self._end(whereabouts.gone, receipts, TaskEvent.DISCARD, why)
        ended += self._end(whereabouts.gone, receipts, TaskEvent.ABANDON, why)
        dead_letters = self._queue.declared.dead_letter or ""
        dead = {message.id for message in whereabouts.found.get(dead_letters, ())}
        why = f"Its message became a dead letter in queue {dead_letters!r}, which has the error."
        return ended + self._end(dead, receipts, TaskEvent.DEAD_LETTER, why)

    def _end(
        self, messages: Set[str], receipts: Mapping[str, str], event: TaskEvent, why: str
    ) -> int:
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
        return ended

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


def receive_results(backend: QueueBackend) -> bool:
    """Save the results from other projects' workers, and return whether none is left."""
    if queue_store(backend.store).database is not None:
        return True  # every worker writes the rows in that database
    return remote_results.receive(backend.store, using=backend.database)


def _has_failed_attempt(row: TaskRow) -> bool:
    return bool(row.workers and row.errors)


def _obsolete_ids(row: TaskRow) -> Iterator[str]:
    for number in range(row.retries + 1):
        if results.is_obsolete(row, number):
            yield resent(row.pk, number)
