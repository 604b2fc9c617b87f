"""Finds the failed tasks whose messages are back in their queues, and lets them wait again."""

from collections.abc import Set
from typing import Final

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import result_changes, row_states
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.backend_options import PREFIX
from coordination.django_tasks.core.transitions import TaskEvent
from coordination.django_tasks.tables import TaskRow
from coordination.queues.api import Queue
from coordination.queues.core.resent_ids import original_of, resent
from coordination.queues.stores.declaration_cache import get_declaration
from coordination.queues.stores.protocol import UnlistedStore

BATCH: Final = 500


def reopen_redriven(backend: QueueBackend, queue_name: str, only: str | None) -> None:
    """Update the tasks of a queue into which the message `only`, or any messages, were moved."""
    if not queue_name.startswith(PREFIX):
        return
    name = queue_name.removeprefix(PREFIX)
    queue = backend.queue(name)
    if isinstance(queue.store, UnlistedStore):
        return  # a guess is good enough for a cancel, but would reopen tasks that never run
    using = backend.database
    failed = TaskRow.objects.using(using).filter(
        row_states.allowing(TaskEvent.REDRIVE, using=using),
        call__backend=backend.alias,
        call__queue=name,
    )
    if only is not None:
        failed = failed.filter(pk=original_of(only))
    with statement_deadline(using):
        stored = failed.values_list("pk", "retries", "receipt")
        receipts = {resent(id_, retries): receipt for id_, retries, receipt in stored}
    ids = [original_of(message) for message in waiting_messages(queue, receipts.keys())]
    for start in range(0, len(ids), BATCH):
        with read_committed(using):
            rows = result_changes.lock(ids[start : start + BATCH], TaskEvent.REDRIVE, using=using)
            # A task with another receipt has run, and failed again, since the search.
            unchanged = [row for row in rows if receipts.get(row.message_id) == row.receipt]
            result_changes.reopen(unchanged, TaskEvent.REDRIVE, using=using)


def waiting_messages(queue: Queue, ids: Set[str]) -> set[str]:
    """Return those of the messages that wait in the queue; on RabbitMQ, those that may.

    A message in flight does not count, because a task fails just before it is dead-lettered.
    """
    if not ids:
        return set()
    store = queue.store
    declared = queue.declared
    if isinstance(store, UnlistedStore):
        if store.seems_empty(declared):
            return set()
        possible = set(ids) - store.departed(declared, sorted(ids))
        if possible and declared.dead_letter is not None:
            dead_letters = store.scan(get_declaration(store, declared.dead_letter, {}))
            possible -= {message.id for message in dead_letters}
        return possible
    return {message.id for message in store.locate(declared, ids) if not message.in_flight}
