"""Finds the backend that a stored task was enqueued with."""

from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import InvalidArgument


def backend_of(row: TaskRow, using: str) -> QueueBackend:
    """Return the backend of a row in `using`. Raises InvalidArgument if it is gone."""
    alias = row.call["backend"]
    backend = task_backends().named(alias)
    if backend is None or backend.database != using:
        raise InvalidArgument(
            f"Task {row.pk} was enqueued with TASKS[{alias!r}], which is no longer a QueueBackend "
            f"on database {using!r}. Restore that entry, or enqueue a new task."
        )
    return backend
