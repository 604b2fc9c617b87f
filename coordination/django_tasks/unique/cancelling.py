"""Deletes the keys of cancelled tasks, which no worker will start."""

from collections.abc import Sequence

from django.db import connections, transaction

from coordination.connections.django_db import transaction_events
from coordination.django_tasks.message_body import UNIQUE
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.unique.repository import KeyRepository


def delete_keys_on_commit(rows: Sequence[TaskRow], *, using: str) -> None:
    """Delete the tasks' keys after the commit. One that stays is not joined, and expires."""
    ids = [row.pk for row in rows if UNIQUE in row.call]
    if ids and transaction_events.accepts_hooks(connections[using]):
        # Not a partial: Django logs the `__qualname__` of a hook that raises.
        transaction.on_commit(lambda: KeyRepository(using).delete(ids), using=using, robust=True)
