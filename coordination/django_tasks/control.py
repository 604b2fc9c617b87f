"""Cancels, stops and retries tasks, makes them due, and reads their progress.

The task's row decides, because a worker must update it before it starts the task. A message that
a call has made obsolete is harmless: a worker drops it, or the sweeper deletes it.
"""

import logging
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from django.db import Error as DjangoError
from django.db import connections, transaction

from coordination.connections.django_db import transaction_events
from coordination.connections.django_db.database import in_transaction
from coordination.connections.django_db.deadlines import (
    statement_deadline,
    translate_connection_errors,
)
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import due_requests, progress, result_changes, stop_requests
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.core.free_runs import FREE_RUNS
from coordination.django_tasks.core.transitions import TaskEvent
from coordination.django_tasks.errors import TaskCancelled
from coordination.django_tasks.progress import TaskProgress
from coordination.django_tasks.reconciliation.redrives import waiting_messages
from coordination.django_tasks.reporting import current_attempt
from coordination.django_tasks.row_backends import backend_of
from coordination.django_tasks.row_encryption import converted
from coordination.django_tasks.tables import RUN_NOW, TaskRow
from coordination.django_tasks.unique.cancelling import delete_keys_on_commit
from coordination.django_tasks.watcher import unwatched
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.failpoints import hit
from coordination.kernel.reprs import short_repr
from coordination.kernel.text_sanitizer import storable
from coordination.queues.bulk.steps import audit_metadata, pick_message
from coordination.queues.core.resent_ids import resent
from coordination.queues.core.types import Capability
from coordination.queues.stores.declaration_cache import get_declaration
from coordination.runtime import clock
from coordination.security.encryption import decrypt_json

logger = logging.getLogger(__name__)

DELETE_S: Final = 1.0
"""How long a call goes on deleting obsolete messages, before it leaves the rest to the sweeper."""
STOP_REQUEST_CHARS_MAX: Final = 1_000


def cancel(result_id: str) -> bool:
    """Cancel a task that is waiting for its first or next attempt, and return whether it was.

    After True, the task does not start unless you retry it. Its result is FAILED, and its last
    error is `TaskCancelled`. A running, finished or unknown task is left as it is. The call joins
    an open transaction on the database of the results.

    Raises InvalidArgument, StoreUnavailable or OutcomeUnknown.
    """
    ids = [_checked(result_id)]
    metadata = audit_metadata("", "cancel() was called")
    return any(
        cancel_many(ids, using=using, metadata=metadata)
        for using in task_backends(strict=True).databases
    )


def stop(result_id: str) -> bool:
    """Stop a task, and return whether it was waiting or running.

    A waiting task is cancelled. In a running one, `report_progress()` raises `TaskCancelled` within
    three seconds; in a child process any line may, and an async task is cancelled. The task is not
    retried. It ends like a cancelled one, unless it returns anyway. The call joins an open
    transaction on the database of the results. If that rolls back, the task goes on or runs again.

    Raises InvalidArgument, StoreUnavailable or OutcomeUnknown.
    """
    ids = [_checked(result_id)]
    metadata = audit_metadata("", "stop() was called")
    return any(
        stop_many(ids, using=using, metadata=metadata)
        for using in task_backends(strict=True).databases
    )


def get_progress(result_id: str) -> TaskProgress | None:
    """Return the `done`, `total` and `note` that the task's latest attempt has last reported.

    Return None if it has reported nothing, or if the task is unknown.

    Raises InvalidArgument or StoreUnavailable.
    """
    id_ = _checked(result_id)
    if (attempt := unwatched.get(id_)) is not None and attempt.report is not None:
        return progress.of_report(attempt.report)
    for using in task_backends(strict=True).databases:
        with translate_connection_errors(using), statement_deadline(using):
            row = TaskRow.objects.using(using).filter(pk=id_).only("progress").first()
        if row is not None:
            return progress.of_row(row)
    return None


def retry(result_id: str) -> bool:
    """Enqueue a failed or cancelled task again, and return whether it was such a task.

    The task keeps its id, arguments, errors and `run_after`, and gets all its queue's attempts
    again. The call joins an open transaction on the database of the results.

    Raises DecryptionFailed, and the errors of `Queue.publish`.
    """
    ids = [_checked(result_id)]
    metadata = audit_metadata("", "retry() was called")
    return any(
        retry_many(ids, using=using, metadata=metadata)
        for using in task_backends(strict=True).databases
    )


def run_now(result_id: str) -> bool:
    """Make a scheduled, postponed or retrying task due, and return whether it was such a task.

    The task keeps its errors and its remaining attempts. Any other task is left as it is. The call
    joins an open transaction on the database of the results. If the queue's store is down, the
    sweeper makes the task due later.

    Raises InvalidArgument, DecryptionFailed, StoreUnavailable or OutcomeUnknown.
    """
    ids = [_checked(result_id)]
    return any(
        due_requests.request(ids, using=using) for using in task_backends(strict=True).databases
    )


def cancel_many(ids: Sequence[str], *, using: str, metadata: Mapping[str, str]) -> list[str]:
    """Cancel tasks in one transaction on `using`, and return the ids of those that were waiting."""
    why = storable(f"Cancelled by {metadata['actor']}: {metadata['reason']}")
    with translate_connection_errors(using), read_committed(using):
        rows = result_changes.lock(ids, TaskEvent.CANCEL, using=using)
        others = set(ids).difference(row.pk for row in rows)
        rows += result_changes.lock(_reopen_redriven(others, using), TaskEvent.CANCEL, using=using)
        result_changes.end(rows, TaskEvent.CANCEL, why, using=using)
        delete_keys_on_commit(rows, using=using)
        _delete_messages_on_commit(rows, is_retry=False, metadata=metadata, using=using)
    return [row.pk for row in rows]


def stop_many(ids: Sequence[str], *, using: str, metadata: Mapping[str, str]) -> list[str]:
    """Stop tasks in one transaction on `using`, and return the ids of the waiting and running."""
    why = storable(f"Stopped by {metadata['actor']}: {metadata['reason']}")[:STOP_REQUEST_CHARS_MAX]
    commits_later = in_transaction(using)
    with translate_connection_errors(using), read_committed(using):
        # This locks the waiting tasks too, so that none starts before it is cancelled.
        running = result_changes.request_stop(ids, why, using=using)
        if commits_later:
            stop_requests.announce(_without_caller(running), using=using)
        others = sorted(set(ids).difference(running))
        cancelled = cancel_many(others, using=using, metadata=metadata)
    for id_ in running:
        if (attempt := unwatched.get(id_)) is not None:
            attempt.interruption.request(TaskCancelled(why))
    return running + cancelled


def retry_many(ids: Sequence[str], *, using: str, metadata: Mapping[str, str]) -> list[str]:
    """Retry tasks in one transaction on `using`, and return the ids of those that had failed."""
    with translate_connection_errors(using), read_committed(using):
        rows = result_changes.lock(ids, TaskEvent.RETRY, using=using)
        for row in sorted(rows, key=lambda row: row.enqueued_at):
            call = converted(row, "call", decrypt_json)
            call.pop(FREE_RUNS, None)
            call.pop(RUN_NOW, None)
            backend_of(row, using).publish_again(resent(row.pk, row.retries + 1), call)
        result_changes.reopen(rows, TaskEvent.RETRY, using=using)
        _delete_messages_on_commit(rows, is_retry=True, metadata=metadata, using=using)
    return [row.pk for row in rows]


def _without_caller(ids: Sequence[str]) -> list[str]:
    """Leave out a task that stops itself, because its interruption would roll its stop back."""
    attempt = current_attempt()
    own_id = None if attempt is None else progress.task_id(attempt)
    return [id_ for id_ in ids if id_ != own_id]


def _reopen_redriven(ids: set[str], using: str) -> list[str]:
    """Reopen those failed tasks whose redrive their rows do not show yet, and return their ids."""
    rows_by_queue: dict[tuple[str, str], dict[str, TaskRow]] = defaultdict(dict)
    for row in result_changes.lock(ids, TaskEvent.REDRIVE, using=using):
        rows_by_queue[row.call["backend"], row.call["queue"]][row.message_id] = row
    redriven: list[TaskRow] = []
    for (alias, name), rows in rows_by_queue.items():
        backend = task_backends().named(alias)
        if backend is not None:
            redriven += [rows[id_] for id_ in waiting_messages(backend.queue(name), rows.keys())]
    result_changes.reopen(redriven, TaskEvent.REDRIVE, using=using)
    return [row.pk for row in redriven]


def _checked(result_id: object) -> str:
    if not isinstance(result_id, str):
        raise InvalidArgument(
            f"result_id must be a str, not {short_repr(result_id)}. Pass the result's `id`."
        )
    return storable(result_id)


def _delete_messages_on_commit(
    rows: Sequence[TaskRow], *, is_retry: bool, metadata: Mapping[str, str], using: str
) -> None:
    """Delete the messages that the change has made obsolete. `rows` were read before it."""
    # With an actor, each deletion would be recorded as an operator's purge.
    metadata = {**metadata, "actor": ""}

    def delete_messages() -> None:
        hit("task.change.after")
        until = clock.monotonic() + DELETE_S
        cleared = {}
        try:
            for row in rows:
                if clock.monotonic() >= until:
                    break
                if _delete_message(row, is_retry, metadata, using) and not row.has_obsolete_message:
                    cleared[row.pk] = (row.retries + 1, False) if is_retry else (row.retries, True)
            result_changes.clear_obsolete(cleared, using=using)
        except (CoordinationError, DjangoError) as error:
            logger.warning("Leaving obsolete messages of tasks to the sweeper: %s", error)

    hit("task.change.before")
    if rows and transaction_events.accepts_hooks(connections[using]):
        transaction.on_commit(delete_messages, using=using, robust=True)


def _delete_message(row: TaskRow, is_retry: bool, metadata: Mapping[str, str], using: str) -> bool:
    """Delete a waiting task's message, or a failed one's dead letter. Return whether it is gone."""
    if row.is_cancelled:
        return True  # unless `has_obsolete_message` says otherwise
    queue = backend_of(row, using).queue(row.call["queue"])
    store = queue.store
    if Capability.PICK not in store.capabilities:
        return False
    source = queue.declared
    if is_retry and source.dead_letter is not None:
        source = get_declaration(store, source.dead_letter, {})
    return bool(
        pick_message(store, source, None, row.message_id, dead_letters_of=None, metadata=metadata)
    )
