"""Saves and publishes a message at once, outside any transaction."""

import logging
from functools import partial

from django.db import connections

from coordination import conf
from coordination.celery_outbox import portable_sql
from coordination.celery_outbox.message_runs import current_run
from coordination.celery_outbox.outages import insist
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.sending import publishing
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.connections import celery_messages
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.django_db.database import in_transaction
from coordination.exceptions import StoreUnavailable

logger = logging.getLogger(__name__)


def send(task: OutgoingTask) -> None:
    """Save a message and publish it. If it cannot be saved, only publish it, as Celery does."""
    using = conf.current().transactions.using
    # On SQLite, a second connection would wait for the caller's own transaction.
    is_blocked = connections[using].vendor == "sqlite" and in_transaction(using)
    if is_blocked or not portable_sql.is_supported(using):
        _publish_unsaved(task, row_in=None)
        return
    rows, run = SavedMessages(using), current_run.get()
    if run is not None and (successor_id := run.successor_id(task)):
        task.id = successor_id
        is_new = insist(partial(_save_or_raise, rows, task), task=task.name)
        # An earlier run or try may have left the row unsent.
        publishing.publish_as_caller(using, [task], is_committed=is_new)
        return
    try:
        _save_or_raise(rows, task)
    except DATABASE_ERRORS as error:
        logger.warning("The Celery task %s is sent without being saved: %s", task.name, error)
        # If the row may exist, the worker must claim it, or the sweeper would repeat the task.
        _publish_unsaved(task, row_in=None if _has_left_no_row(error, using) else using)
    else:
        publishing.publish_as_caller(using, [task], is_committed=True)


def _save_or_raise(rows: SavedMessages, task: OutgoingTask) -> bool:
    if (is_new := rows.save(task)) is None:
        raise StoreUnavailable(f"Database {rows.using!r} is read-only.", store=rows.using)
    return is_new


def _has_left_no_row(error: Exception, using: str) -> bool:
    if connections[using].vendor == "postgresql":
        return isinstance(error, StoreUnavailable)
    return classify(error) is not ErrorKind.UNREACHABLE


def _publish_unsaved(task: OutgoingTask, *, row_in: str | None) -> None:
    with celery_messages.raising_celerys_error():
        task.publish(row_in=row_in)
