"""Ends the delays of waiting tasks, for `run_now()`.

The request is saved in the task's row, so it commits with the caller's transaction. A commit hook
then makes the task's message due, and the sweeper does so if that fails. The message keeps its id
and attempts, so a worker of any release treats it as one whose delay has ended.
"""

import logging
import time
from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime
from typing import Final

from django.db import Error as DjangoError
from django.db import connections, transaction
from django.db.models import Q
from django.utils import timezone

from coordination.connections.django_db import transaction_events
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import result_changes, row_states
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.core.free_runs import FREE_RUNS
from coordination.django_tasks.core.transitions import TaskState
from coordination.django_tasks.message_body import UNIQUE
from coordination.django_tasks.row_backends import backend_of
from coordination.django_tasks.row_encryption import converted
from coordination.django_tasks.tables import RUN_NOW, TaskRow
from coordination.django_tasks.unique.repository import KeyRepository
from coordination.exceptions import CoordinationError
from coordination.failpoints import hit
from coordination.queues.core.types import OutgoingMessage
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.protocol import UnlistedStore
from coordination.runtime import clock
from coordination.runtime.datetimes import for_orm
from coordination.security.encryption import decrypt_json

logger = logging.getLogger(__name__)

BATCH: Final = 200
SETTLE_WAIT_S: Final = 1.0
"""How long a call waits for a worker that has recorded a failure, but still holds the message."""
SETTLE_POLL_S: Final = 0.05
_HAS_REQUEST: Final = Q(call__has_key=RUN_NOW)


def request(ids: Sequence[str], *, using: str) -> list[str]:
    """Make tasks due in one transaction on `using`, and return the ids of the delayed ones."""
    is_waiting = row_states.in_any({TaskState.WAITING, TaskState.RETRYING}, using=using)
    with translate_connection_errors(using), read_committed(using):
        rows = result_changes.lock_matching(ids, is_waiting, using)
        now = timezone.now()
        delayed = [row for row in rows if _may_be_delayed(row, now)]
        for row in delayed:
            backend = backend_of(row, using)
            if isinstance(queue_store(backend.store), UnlistedStore):
                _message_copy(backend, row)  # raise now what would fail after the commit
        for row in delayed:
            _save_request(row, now, using)
        requested = [row.pk for row in delayed]
        hit("task.change.before")
        if requested and transaction_events.accepts_hooks(connections[using]):
            # Not a partial: Django logs the `__qualname__` of a hook that raises.
            transaction.on_commit(lambda: _apply_soon(requested, using), using=using, robust=True)
    return requested


def apply_remaining(backend: QueueBackend) -> None:
    """Apply those requests for a backend's tasks that no commit hook has applied."""
    flagged = TaskRow.objects.using(backend.database).filter(has_obsolete_message=True)
    rows = flagged.filter(_HAS_REQUEST, call__backend=backend.alias)
    ids = list(rows.order_by("enqueued_at").values_list("pk", flat=True))
    for start in range(0, len(ids), BATCH):
        try:
            _apply(ids[start : start + BATCH], backend.database)
        except CoordinationError as error:  # the caller's other work does not depend on this
            logger.warning("Could not make tasks of %r due: %s", backend.alias, error)


def _may_be_delayed(row: TaskRow, now: datetime) -> bool:
    is_retrying = bool(row.receipt)
    was_postponed = any(run["attempts"] == len(row.workers) for run in row.free_runs)
    return is_retrying or was_postponed or row.must_become_due or _is_scheduled(row, now)


def _is_scheduled(row: TaskRow, now: datetime) -> bool:
    run_after = row.call["run_after"]
    return bool(run_after) and for_orm(datetime.fromisoformat(run_after)) > now


def _save_request(row: TaskRow, now: datetime, using: str) -> None:
    now_ms = int(now.timestamp() * 1000)
    call = {**row.call, RUN_NOW: row.current_wait}
    if _is_scheduled(row, now):
        call["run_after"] = now.isoformat()
        if UNIQUE in call:
            KeyRepository(using).make_due(row.pk, now_ms)
    if row.next_attempt_at is not None and row.next_attempt_at > now:
        row.next_attempt_at = now
        if row.attempts:
            row.attempts[-1]["next_ms"] = now_ms
    row.call = call
    row.has_obsolete_message = True  # the sweeper finds such rows through an index
    row.save(
        update_fields=("call", "next_attempt_at", "attempts", "has_obsolete_message"), using=using
    )


def _delete_request(row: TaskRow, using: str) -> None:
    del row.call[RUN_NOW]
    row.has_obsolete_message &= bool(row.retries) or row.is_cancelled
    row.save(update_fields=("call", "has_obsolete_message"), using=using)


def _apply_soon(ids: Sequence[str], using: str) -> None:
    hit("task.change.after")
    give_up_at = clock.monotonic() + SETTLE_WAIT_S
    try:
        while (ids := _apply(ids, using)) and clock.monotonic() < give_up_at:
            time.sleep(SETTLE_POLL_S)
    except (CoordinationError, DjangoError) as error:
        logger.warning("Leaving it to the sweeper to make %s tasks due: %s", len(ids), error)


def _apply(ids: Sequence[str], using: str) -> list[str]:
    """Make the tasks' messages due. Return the tasks for which that must be tried again."""
    requested = TaskRow.objects.using(using).filter(_HAS_REQUEST, pk__in=ids)
    with read_committed(using):
        # While its row is locked a task cannot start, so this never ends a later delay.
        rows = result_changes.lock_matching(ids, _HAS_REQUEST, using, skip_locked=True)
        due = _make_messages_due([row for row in rows if row.must_become_due], using)
        for row in rows:
            if row.message_id in due or not row.must_become_due:
                _delete_request(row, using)
        return list(requested.values_list("pk", flat=True))


def _make_messages_due(rows: Sequence[TaskRow], using: str) -> set[str]:
    rows_by_queue: dict[tuple[QueueBackend, str], list[TaskRow]] = defaultdict(list)
    for row in rows:
        rows_by_queue[backend_of(row, using), row.call["queue"]].append(row)
    due: set[str] = set()
    for (backend, name), waiting in rows_by_queue.items():
        queue = backend.queue(name)
        if isinstance(queue.store, UnlistedStore):
            copies = [_message_copy(backend, row) for row in waiting]
            due |= queue.store.publish_early(queue.declared, copies)
        else:
            due |= queue.store.make_due(queue.declared, [row.message_id for row in waiting])
    return due


def _message_copy(backend: QueueBackend, row: TaskRow) -> OutgoingMessage:
    stored = converted(row, "call", decrypt_json)
    call = {key: value for key, value in stored.items() if key not in (FREE_RUNS, RUN_NOW)}
    return backend.publisher.message_copy(row.message_id, call)
