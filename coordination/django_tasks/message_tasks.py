"""Finds the tasks that queue messages carry, for the dashboard, the admin and health.

A task's name is readable in its result row, even if its message is encrypted or has been acked.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from typing import Any, NamedTuple

from django.db import DatabaseError

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.tables import TaskRow
from coordination.kernel.text_sanitizer import storable
from coordination.queues.core.resent_ids import original_of

logger = logging.getLogger(__name__)


class MessageTask(NamedTuple):
    """The task of a message."""

    name: str
    """The dotted path of the task's function."""
    result_id: str = ""
    """Empty if there is no result to link to."""


def find_tasks(store: str, message_ids: Collection[str]) -> dict[str, MessageTask]:
    """Return, by message id, the tasks that have a result. Messages of any queue may be passed.

    If the results cannot be read, return none, so that the messages can still be listed.
    """
    using = results_database(store)
    if using is None or not message_ids:
        return {}
    task_ids = {message_id: original_of(message_id) for message_id in message_ids}
    rows = TaskRow.objects.using(using).filter(pk__in=set(map(storable, task_ids.values())))
    try:
        with statement_deadline(using):
            paths = dict(rows.values_list("pk", "call__task"))
    except DatabaseError as error:
        logger.info("The names of tasks could not be read from database %r: %r", using, error)
        return {}
    return {
        message_id: MessageTask(_name(paths[task_id]), task_id)
        for message_id, task_id in task_ids.items()
        if task_id in paths
    }


def count_finished(store: str, message_ids: Collection[str]) -> int:
    """Return how many of the messages' tasks have ended, or 0 if the results cannot be read."""
    using = results_database(store)
    if using is None:
        return 0
    task_ids = {storable(original_of(message_id)) for message_id in message_ids}
    rows = TaskRow.objects.using(using).filter(pk__in=task_ids, finished_at__isnull=False)
    try:
        with statement_deadline(using):
            return rows.count()
    except DatabaseError as error:
        logger.info("The states of tasks could not be read from database %r: %r", using, error)
        return 0


def task_in_body(body: Any) -> MessageTask | None:
    """Return the task that a decrypted body names. A dead letter can outlive its task's result."""
    try:
        from coordination.django_tasks.message_body import is_call
    except ImportError:  # no tasks framework is installed
        return None
    return MessageTask(_name(body["task"])) if is_call(body) else None


def results_database(store: str) -> str | None:
    """Return the database with the results of a store's tasks, or None if it has no backend."""
    backends = task_backends().usable
    return next((backend.database for backend in backends if backend.store == store), None)


def _name(path: object) -> str:
    """Return a stored path without the suffix that marks encoded arguments."""
    return storable(str(path).partition("#")[0])
