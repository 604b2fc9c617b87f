"""Finds the atomic tasks that have committed, for processes that do not hold their messages.

A worker records a task's success after its commit, so a crash can come between the two.
"""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from uuid import UUID

from django.core.exceptions import ImproperlyConfigured

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks.backend_options import PREFIX, worker_options
from coordination.django_tasks.framework import task_backends
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import InvalidArgument
from coordination.queues.inbox.repository import key_of
from coordination.queues.inbox.tables import InboxRecord


def committed_ids(rows: Sequence[TaskRow]) -> set[str]:
    """Return the ids of those tasks that have a record in their queue's inbox."""
    ids_by_inbox: dict[str, dict[UUID, str]] = defaultdict(dict)
    for row in rows:
        if (inbox := _inbox_of(row)) is not None:
            ids_by_inbox[inbox][key_of(PREFIX + row.call["queue"], row.pk)] = row.pk
    committed: set[str] = set()
    for inbox, ids in ids_by_inbox.items():
        records = InboxRecord.objects.using(inbox).filter(key__in=ids)
        with statement_deadline(inbox):
            committed.update(ids[key] for key in records.values_list("key", flat=True))
    return committed


def _inbox_of(row: TaskRow) -> str | None:
    inbox = None
    with suppress(ImproperlyConfigured, InvalidArgument):  # its backend has been removed or changed
        inbox = worker_options(task_backends[row.call["backend"]], row.call["queue"]).atomic
    if inbox is None and row.workers:
        return row._state.db  # its worker may have had the flag --atomic
    return inbox
