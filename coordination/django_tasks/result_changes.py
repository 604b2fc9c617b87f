"""Ends or reopens the results of tasks that no worker is running, and stops the others."""

import json
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from django.db import connections
from django.db.models import F, Q, Value
from django.db.models.functions import Greatest
from django.utils import timezone

from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import results, row_states
from coordination.django_tasks.committed_tasks import committed_ids
from coordination.django_tasks.core.transitions import (
    QUEUED,
    TRANSITIONS,
    TaskEvent,
    TaskState,
    allows,
)
from coordination.django_tasks.errors import TaskCancelled, TaskDeadLettered, TaskDiscarded
from coordination.django_tasks.follow_ups import failures, groups
from coordination.django_tasks.message_body import ON_FAILURE
from coordination.django_tasks.row_encryption import converted, with_current_key
from coordination.django_tasks.tables import TaskRow

RowVersion = tuple[int, bool]
"""A row's `retries` and `is_cancelled`. Each cancel or retry changes one of them."""

_ERRORS: Final[Mapping[TaskEvent, type[Exception]]] = {
    TaskEvent.CANCEL: TaskCancelled,
    TaskEvent.DISCARD: TaskDiscarded,
    TaskEvent.DEAD_LETTER: TaskDeadLettered,
}


def lock(ids: Collection[str], event: TaskEvent, *, using: str) -> list[TaskRow]:
    """Lock and return those of the rows to which `event` applies, in the open transaction.

    An event that ends a task does not apply to one that has committed, which becomes SUCCESSFUL.
    """
    locked = lock_matching(ids, row_states.allowing(event, using=using), using)
    if TRANSITIONS[event].target not in QUEUED:
        locked = _record_commits(locked, using)
    rows = []
    for row in locked:
        state = row_states.state_of(row)
        if allows(state, event):
            results.fail_if_worker_lost(row, state)
            rows.append(row)
    return rows


def end(
    rows: Sequence[TaskRow],
    event: TaskEvent,
    why: str,
    *,
    using: str,
    kind: type[Exception] | None = None,
) -> None:
    """Finish locked rows, with an error of that `kind`, or else with the event's if it has one."""
    if (error := kind or _ERRORS.get(event)) is not None:
        for row in rows:
            results.add_error(row, error, why)
    more = {"has_obsolete_message": True} if event is TaskEvent.CANCEL else {}
    _update(rows, event, more, using)


def fail_lost(ids: Collection[str], *, using: str) -> None:
    """Record the failure that readers infer for those tasks that were lost in the last attempt.

    A task that was asked to stop is cancelled instead, as its next worker would have done.
    """
    with read_committed(using):
        for row in lock(ids, TaskEvent.FAIL_FINALLY, using=using):
            if row.status != "FAILED":
                continue  # its worker has returned
            if row.stop_request is None:
                # The receipt tells a worker that still gets the message not to run it.
                _update([row], TaskEvent.FAIL_FINALLY, {"receipt": row.receipt}, using)
            else:
                end([row], TaskEvent.STOP, row.stop_request, using=using, kind=TaskCancelled)


def record_lost_commits(ids: Collection[str], *, using: str) -> None:
    """Record the success of those tasks whose worker was lost after the last attempt's commit."""
    is_lost = row_states.in_any({TaskState.LOST_FINALLY}, using=using)
    with read_committed(using):
        _record_commits(lock_matching(ids, is_lost, using), using)


def request_stop(ids: Collection[str], why: str, *, using: str) -> list[str]:
    """Lock the unfinished tasks, ask the running ones to stop, and return the ids of those."""
    rows = lock_matching(ids, Q(status__in=row_states.OPEN_STATUSES), using)
    running = [row.pk for row in rows if row_states.state_of(row) is TaskState.RUNNING]
    TaskRow.objects.using(using).filter(pk__in=running, stop_request=None).update(stop_request=why)
    return running


def end_stopped(
    id_: str,
    receipt: str,
    why: str,
    *,
    has_run: bool,
    using: str,
    kind: type[Exception] = TaskCancelled,
) -> None:
    """Cancel a task if `receipt` is its running attempt, which counts only if it `has_run`."""
    is_running = row_states.allowing(TaskEvent.STOP, using=using) & Q(receipt=receipt)
    with read_committed(using):
        for row in lock_matching([id_], is_running, using):
            results.add_error(row, kind, why)
            if has_run:
                attempts = results.attempts_with(row, ended_at=timezone.now(), next_at=None)
                changes = {"attempts": attempts}
            else:
                changes = results.without_attempt(row)
            _update([row], TaskEvent.STOP, changes, using)


def reopen(rows: Sequence[TaskRow], event: TaskEvent, *, using: str) -> None:
    """Let locked rows wait: after RETRY for a new message, and after REDRIVE for the same one."""
    _report_before_reopening(rows, using)
    if event is TaskEvent.RETRY:
        new_message = {"retries": F("retries") + 1, "has_obsolete_message": True}
        _update(rows, event, {**new_message, "stop_request": None, "progress": None}, using)
        return
    for row in rows:
        results.withdraw_discard(row)
    _update(rows, event, {}, using)


def clear_obsolete(versions: Mapping[str, RowVersion], *, using: str) -> None:
    """Record that these tasks have no obsolete message, unless they have changed again."""
    if not versions:
        return
    with read_committed(using):
        rows = lock_matching(list(versions), Q(has_obsolete_message=True), using)
        unchanged = [row for row in rows if (row.retries, row.is_cancelled) == versions[row.pk]]
        ids = [row.pk for row in unchanged if not row.must_become_due]
        TaskRow.objects.using(using).filter(pk__in=ids).update(has_obsolete_message=False)


def _report_before_reopening(rows: Sequence[TaskRow], using: str) -> None:
    """Report the failures that the sweeper has not reached, because it would no longer see them."""
    awaited = [row for row in rows if ON_FAILURE in row.call]
    # `lock` has inferred these failures.
    if lost := [row for row in awaited if row.receipt and row.finished_at == row.heard_until]:
        _update(lost, TaskEvent.FAIL_FINALLY, {}, using)
    failures.report(awaited, using=using, is_last_chance=True)


def _record_commits(rows: Sequence[TaskRow], using: str) -> list[TaskRow]:
    """Mark those locked rows as successful whose tasks have committed. Return the others."""
    committed = committed_ids(rows) if rows else set()
    _update([row for row in rows if row.pk in committed], TaskEvent.SUCCEED, {}, using)
    return [row for row in rows if row.pk not in committed]


def lock_matching(
    ids: Collection[str], condition: Q, using: str, *, skip_locked: bool = False
) -> list[TaskRow]:
    """Lock and return those of the rows that meet `condition`, in the open transaction."""
    features = connections[using].features
    matching = TaskRow.objects.using(using).filter(condition, pk__in=ids)
    if not features.has_select_for_update:
        # SQLite waits for the write lock only in a transaction that has not read yet.
        matching.update(retries=F("retries"))
    skips = skip_locked and features.has_select_for_update_skip_locked
    return list(matching.select_for_update(skip_locked=skips).order_by("pk"))


def _update(rows: Sequence[TaskRow], event: TaskEvent, more: Mapping[str, Any], using: str) -> None:
    """Apply `event` to locked rows. Rows with the same errors share a statement.

    An event that ends them also enqueues what follows, as `results` does for a worker's failure.
    """
    changes = {
        **row_states.columns_after(event, timezone.now()),
        "receipt": "",  # so that an earlier attempt cannot record a failure
        "forget_at": Greatest("forget_at", Value(results.prune_at())),
        **more,
    }
    ids_by_errors = defaultdict(list)
    for row in rows:
        ids_by_errors[json.dumps(converted(row, "errors", with_current_key))].append(row.pk)
    for errors, ids in ids_by_errors.items():
        TaskRow.objects.using(using).filter(pk__in=ids).update(errors=json.loads(errors), **changes)
    if changes["status"] == "FAILED":
        failures.report(rows, using=using)
    if changes["finished_at"] is not None:
        groups.advance_on_commit(rows, using=using)
