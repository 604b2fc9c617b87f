"""Saves and publishes a message at once, outside any transaction."""

import logging
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import NamedTuple

from django.db import connections

from coordination import conf
from coordination.base import portable_sql
from coordination.celery_outbox import relay
from coordination.celery_outbox.core.second_copies import SecondCopy
from coordination.celery_outbox.message_runs import current_run
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.sending import publishing
from coordination.celery_outbox.sending.new_rows import NewMessages
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.connections.celery import messages as celery_messages
from coordination.connections.celery.refusals import FinalRefusal
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.database_waits import outlast_outage
from coordination.connections.django_db.database import in_transaction
from coordination.connections.django_db.table_format import OtherFormat
from coordination.exceptions import OutcomeUnknown, StoreUnavailable, Unroutable
from coordination.runtime import clock

logger = logging.getLogger(__name__)


class _RowStatus(Enum):
    """What the sender knows of a message's row."""

    SAVED = auto()
    UNSAVED = auto()
    UNKNOWN = auto()
    """An insert got no reply."""


class _Insert(NamedTuple):
    """The result of a try to save a message."""

    row: _RowStatus
    is_new: bool = False
    error: Exception | None = None
    """None if the row is saved."""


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
        outlast_outage(_Successor(rows, task).send, waiter=f"The Celery task {task.name}")
        return
    insert = _save(rows, task, before=_RowStatus.UNSAVED)
    if insert.row is _RowStatus.UNKNOWN and _may_run_twice(task, using):
        # A second try settles whether there is a row.
        insert = _save(rows, task, before=_RowStatus.UNKNOWN)
    if insert.row is _RowStatus.SAVED:
        publishing.publish_as_caller(using, [task], is_committed=True)
        return
    if isinstance(insert.error, OtherFormat):  # which, unlike an outage, does not end by itself
        raise insert.error
    logger.warning("The Celery task %s is sent without being saved: %s", task.name, insert.error)
    # If the row may exist, the worker must claim it, or the sweeper would repeat the task.
    _publish_unsaved(task, row_in=using if insert.row is _RowStatus.UNKNOWN else None)


class _Successor:
    """A message of a claimed run. It waits only while neither database nor broker can take it."""

    def __init__(self, rows: NewMessages, task: OutgoingTask) -> None:
        self._rows = rows
        self._task = task
        self._row = _RowStatus.UNSAVED
        self._record: Callable[[], None] | None = None
        """Records a publish that must not be repeated, once the row exists."""

    def send(self) -> None:
        """Try to send the message. After the error of an outage, call this again."""
        rows, task = self._rows, self._task
        if self._record is not None:
            _save_or_raise(rows, task)
            self._record()
            return
        insert = _save(rows, task, before=self._row)
        self._row = insert.row
        if insert.error is None:
            # An earlier run or try may have left the row unsent.
            publishing.publish_as_caller(rows.using, [task], is_committed=insert.is_new)
        elif not (self._may_publish_first() and self._publish_before_saving()):
            raise insert.error

    def _may_publish_first(self) -> bool:
        if relay.current() is None:
            return False
        # The sweeper could send the row before it learns of this publish.
        return self._row is _RowStatus.UNSAVED or not _may_run_twice(self._task, self._rows.using)

    def _publish_before_saving(self) -> bool:
        """Publish the message. Return False if the broker refuses it, so that it needs its row."""
        rows, task = self._rows, self._task
        try:
            task.publish(row_in=rows.using)
        except OutcomeUnknown:
            known = publishing.cached_consumers(rows.using, task)
            if task.second_copy(known) is not SecondCopy.DROPPED:  # so the sweeper decides
                self._record = partial(SavedMessages(rows.using).mark_unconfirmed, [task.id])
            raise
        except Unroutable as refusal:
            if isinstance(refusal, FinalRefusal):
                self._record = partial(SavedMessages(rows.using).hold_refused, task.id, refusal)
            return False
        if task.queue:
            with suppress(*DATABASE_ERRORS):  # a worker inserts a missing row
                rows.save_soon(task)
                SavedMessages(rows.using).mark_sent([task])
        return True


def _may_run_twice(task: OutgoingTask, using: str) -> bool:
    # During an outage, the consumers may be unread. The task's route and kind then decide.
    known = publishing.cached_consumers(using, task) or {}
    return task.second_copy(known) is SecondCopy.MAY_RUN


def _save(rows: NewMessages, task: OutgoingTask, *, before: _RowStatus) -> _Insert:
    """Insert the row, given what earlier tries have left. Return a database's error."""
    try:
        return _Insert(_RowStatus.SAVED, is_new=_save_or_raise(rows, task))
    except DATABASE_ERRORS as error:
        is_unsaved = before is _RowStatus.UNSAVED and _has_left_no_row(error, rows.using)
        return _Insert(_RowStatus.UNSAVED if is_unsaved else _RowStatus.UNKNOWN, error=error)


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
