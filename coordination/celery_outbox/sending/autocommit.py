"""Saves and publishes a message at once, outside any transaction."""

import logging
from contextlib import suppress

from django.db import connections

from coordination import conf
from coordination.celery_outbox import portable_sql, relay
from coordination.celery_outbox.core.second_copies import SecondCopy
from coordination.celery_outbox.message_runs import current_run
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.sending import publishing
from coordination.celery_outbox.sending.new_rows import NewMessages
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.connections import celery_messages
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.database_waits import outlast_outage
from coordination.connections.django_db.database import in_transaction
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock

logger = logging.getLogger(__name__)


def send(task: OutgoingTask) -> None:
    """Save a message and publish it. If it cannot be saved, only publish it, as Celery does."""
    using = conf.current().transactions.using
    # On SQLite, a second connection would wait for the caller's own transaction.
    is_blocked = connections[using].vendor == "sqlite" and in_transaction(using)
    if is_blocked or not portable_sql.is_supported(using):
        _publish_unsaved(task, row_in=None)
        return
    rows, run = NewMessages(using), current_run.get()
    if run is not None and (successor_id := run.successor_id(task)):
        task.id = successor_id
        _send_successor(rows, task)
        return
    may_have_row = False
    try:
        try:
            _save_or_raise(rows, task)
        except DATABASE_ERRORS as error:
            may_have_row = not _has_left_no_row(error, using)
            if not (may_have_row and _may_run_twice(task, using)):
                raise
            _save_or_raise(rows, task)  # which settles whether there is a row
    except DATABASE_ERRORS as error:
        logger.warning("The Celery task %s is sent without being saved: %s", task.name, error)
        # If the row may exist, the worker must claim it, or the sweeper would repeat the task.
        _publish_unsaved(task, row_in=using if may_have_row else None)
    else:
        publishing.publish_as_caller(using, [task], is_committed=True)


def _send_successor(rows: NewMessages, task: OutgoingTask) -> None:
    """Send a message of a claimed run. Wait only while neither database nor broker can take it."""
    may_have_row = False
    is_unconfirmed = False

    def attempt() -> None:
        nonlocal may_have_row, is_unconfirmed
        if is_unconfirmed:  # so the sweeper decides whether to send it again
            _save_or_raise(rows, task)
            SavedMessages(rows.using).mark_unconfirmed([task.id])
            return
        try:
            is_new = _save_or_raise(rows, task)
        except DATABASE_ERRORS as error:
            may_have_row |= not _has_left_no_row(error, rows.using)
            # The sweeper could send the row before it learns of this publish.
            if relay.current() is None or (may_have_row and _may_run_twice(task, rows.using)):
                raise
            try:
                _publish_before_saving(rows, task)
            except OutcomeUnknown:
                known = publishing.cached_consumers(rows.using, task)
                is_unconfirmed = task.second_copy(known) is not SecondCopy.DROPPED
                raise
        else:
            # An earlier run or try may have left the row unsent.
            publishing.publish_as_caller(rows.using, [task], is_committed=is_new)

    outlast_outage(attempt, waiter=f"The Celery task {task.name}")


def _may_run_twice(task: OutgoingTask, using: str) -> bool:
    # During an outage, the consumers may be unread. The task's route and kind then decide.
    known = publishing.cached_consumers(using, task) or {}
    return task.second_copy(known) is SecondCopy.MAY_RUN


def _publish_before_saving(rows: NewMessages, task: OutgoingTask) -> None:
    task.publish(row_in=rows.using)
    if task.queue:
        with suppress(*DATABASE_ERRORS):  # a worker inserts a missing row
            rows.save_soon(task)
            SavedMessages(rows.using).mark_sent([task])


def _save_or_raise(rows: NewMessages, task: OutgoingTask) -> bool:
    started_at = clock.monotonic()
    if (is_new := rows.save(task)) is None:
        raise StoreUnavailable(f"Database {rows.using!r} is read-only.", store=rows.using)
    if is_new:
        task.leased_at = started_at
    return is_new


def _has_left_no_row(error: Exception, using: str) -> bool:
    if connections[using].vendor == "postgresql":
        return isinstance(error, StoreUnavailable)
    return classify(error) is not ErrorKind.UNREACHABLE


def _publish_unsaved(task: OutgoingTask, *, row_in: str | None) -> None:
    with celery_messages.raising_celerys_error():
        task.publish(row_in=row_in)
