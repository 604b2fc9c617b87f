"""Runs the bulk operations (move, redrive, purge) saved as `QueueSweep` rows, step by step.

The steps run in the process that requested the operation, or in any `concord sweep` process. The
operation's row is locked during a step, so two processes never run the same step at once.

Each step has its own op id (idempotency key). After a crash, the next process sends the step again,
and the store returns the result that it saved the first time. If that result has expired, the step
runs again, but only on messages that were in the queue when the operation began. RabbitMQ cannot
identify those messages, so on RabbitMQ a step with an unknown outcome stops the operation. The row
then shows how far the operation got.
"""

import json
import threading
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any

from django.db.models import QuerySet
from django.db.models.functions import Now
from django.utils import timezone

from coordination import conf
from coordination.base.observer.poller import Poller
from coordination.base.observer.polling_loop import DueWork, run_when_due
from coordination.connections.django_db.orm_isolation import read_committed, retry_read_committed
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    QueueFull,
    StoreUnavailable,
)
from coordination.failpoints import hit
from coordination.kernel.text_sanitizer import note_text
from coordination.queues.bulk.auditing import record_end
from coordination.queues.bulk.signals import messages_moved
from coordination.queues.bulk.steps import STEP_SIZE
from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.client.op_ids import for_step
from coordination.queues.core.types import BulkStepResult, Capability, MessageKey
from coordination.queues.observe import sampler
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.declaration_cache import get_declaration
from coordination.queues.stores.protocol import QueueStore
from coordination.runtime.clock import monotonic
from coordination.runtime.retry import pause_ms

IDLE_S = 1.0
BACKOFF_MS, BACKOFF_MS_MAX = 1_000, 30_000
ABANDONED_AFTER = timedelta(seconds=60)
"""How long a step of a bulk operation may stay unfinished before its process is presumed dead.

No store call has a timeout this long.
"""
NEXT_DUE = """
SELECT least(min(due_at) FILTER (WHERE steps > 0),
    min(stepped_at) FILTER (WHERE stepping) + interval '{abandoned_s} s')
FROM concord_queue_sweep WHERE state = 'running'"""
ERROR_LENGTH_MAX = 500
ABANDONED_ERROR = (
    "The process died during a step of up to {size} messages, and it is unknown how many of "
    "them were processed. Resume the operation to continue."
)


def advance(op: str, *, within_s: float) -> CoordinationError | None:
    """Run the bulk operation `op` (a move, redrive or purge) for about `within_s` seconds at most.

    Stop earlier if the operation ends, a step fails, or another process is running it. Return the
    failed step's error, or None.
    """
    deadline = monotonic() + within_s
    while True:
        outcome = _step(op)
        if outcome is None or outcome.error is not None:
            return outcome.error if outcome else None
        if outcome.finished or monotonic() >= deadline:
            return None


def advance_all() -> int:
    """Run the next step of up to 100 due bulk operations, and return how many steps succeeded.

    A step is one batch of a move, redrive or purge. An operation's first step is never run here: it
    determines which messages are affected, so running it late would include messages published
    after the operator confirmed. Operations whose process died during a step that cannot be
    repeated are marked as stopped.
    """
    using = _using()
    due = QueueSweep.objects.using(using).filter(
        state=BulkState.RUNNING, steps__gt=0, due_at__lte=Now()
    )
    # Never run an operation's first step here. It would include messages published after the
    # operator confirmed the operation.
    outcomes = [_step(op) for op in due.order_by("due_at").values_list("op", flat=True)[:100]]
    for row in (each.row for each in outcomes if each is not None and each.finished):
        record_end(row)
        sampler.resample(using, row.store, {row.queue, row.to})
    _stop_abandoned(using)
    return sum(each is not None and each.error is None for each in outcomes)


def run(stop: threading.Event, poller: Poller | None = None) -> None:
    """Run bulk operations until `stop` is set, retrying through outages."""
    sql = NEXT_DUE.format(abandoned_s=ABANDONED_AFTER.total_seconds())
    work = DueWork(sql=sql, poll_s=IDLE_S, batch=1)
    run_when_due("Running bulk queue operations", advance_all, work, poller=poller, stop=stop)


class _BulkStepOutcome:
    """The outcome of one step (a batch of messages) of a bulk move, redrive or purge."""

    def __init__(self, row: QueueSweep, error: CoordinationError | None) -> None:
        self.row = row
        self.error = error
        self.finished = row.state != BulkState.RUNNING


def _step(op: str) -> _BulkStepOutcome | None:
    """Run the next step (one batch of messages) of the bulk operation `op`.

    Return None if the operation has ended or another process is running it.
    """
    using = _using()
    rows = QueueSweep.objects.using(using).filter(op=op, state=BulkState.RUNNING)
    current = rows.first()
    if current is None:
        return None
    repeatable = _has_repeatable_steps(current.store)
    # Commit `stepping` before the step, so that a crash cannot look like a step that never started.
    if not repeatable and not _update(rows.filter(stepping=False), stepping=True, stepped_at=Now()):
        return None
    with read_committed(using):
        row = rows.select_for_update(skip_locked=True).first()
        if row is None:
            return None
        error = _apply_step(row, repeatable=repeatable)
        hit("queue.sweep.step.after")
        row.stepping, row.stepped_at = False, Now()
        if row.state != BulkState.RUNNING:
            row.ended_at = timezone.now()
        if row.state in {BulkState.DONE, BulkState.FAILED}:
            row.chosen = None
        row.save(using=using)
    outcome = _BulkStepOutcome(row, error)
    if outcome.finished and row.done and row.verb != BulkAction.PURGE:
        to = row.queue if row.verb == BulkAction.REDRIVE else row.to
        messages_moved.send(None, store=row.store, to=to, only=None)
    return outcome


def _apply_step(row: QueueSweep, *, repeatable: bool) -> CoordinationError | None:
    try:
        result = _call_store(row)
    except CoordinationError as error:
        _record_failure(row, error, repeatable=repeatable)
        return error
    row.done, row.steps = row.done + result.done, row.steps + 1
    row.cursor = result.cursor
    row.error, row.failures, row.due_at = "", 0, Now()
    if result.cursor is None or row.done >= row.at_most:
        row.state = BulkState.DONE
    return None


def _call_store(row: QueueSweep) -> BulkStepResult:
    """Move, redrive or purge the next messages of the bulk operation `row` in its store."""
    store = queue_store(row.store)
    source, to, failed_in = get_declaration(store, row.queue, {}), None, None
    if row.verb == BulkAction.MOVE:
        to = get_declaration(store, row.to, {})
    elif row.verb == BulkAction.REDRIVE:
        if source.dead_letter is None:
            raise InvalidArgument(
                f"Queue {row.queue!r} was redeclared without a dead-letter queue, so the redrive "
                "cannot continue.",
                name=row.queue,
                store=row.store,
            )
        source, to, failed_in = get_declaration(store, source.dead_letter, {}), source, row.queue
    step: dict[str, Any] = {
        "op": for_step(row.op, row.steps),
        "metadata": {"actor": row.actor, "reason": row.reason},
    }
    if (keys := _chosen(row.op, row.began_at)) is not None:
        step |= {"limit": STEP_SIZE, "cursor": row.cursor}
        return store.transfer(source, keys, to=to, dead_letters_of=failed_in, **step)
    step |= {"limit": min(STEP_SIZE, row.at_most - row.done), "cursor": row.cursor}
    if to is None:
        return store.purge(source, **step)
    return store.move(source, to, dead_letters_of=failed_in, **step)


@lru_cache(maxsize=4)
def _chosen(op: str, began_at: datetime) -> list[MessageKey] | None:
    """Return an operation's chosen messages, if any. They are too many to load for each step."""
    row = QueueSweep.objects.using(_using()).get(op=op, began_at=began_at)
    return None if row.chosen is None else [(seq, id_) for seq, id_ in json.loads(row.chosen)]


def _record_failure(row: QueueSweep, error: CoordinationError, *, repeatable: bool) -> None:
    """Schedule a retry after a failed step, or end the operation.

    A failed first step is never retried, because the first step decides which messages are
    affected, and a later retry would include newer messages.
    """
    row.error, row.failures = f"{error.code}: {error}"[:ERROR_LENGTH_MAX], row.failures + 1
    retryable = isinstance(error, StoreUnavailable | OutcomeUnknown | QueueFull)
    wait_ms = pause_ms(row.failures, base_ms=BACKOFF_MS, cap_ms=BACKOFF_MS_MAX)
    row.due_at = Now() + timedelta(milliseconds=wait_ms)
    if error.applied is None and (row.steps == 0 or not repeatable):
        row.state = BulkState.STOPPED
    elif row.steps == 0 or not retryable:
        row.state = BulkState.FAILED


def _stop_abandoned(using: str) -> None:
    """Mark bulk operations as stopped if their process died during a step that cannot be repeated.

    A locked row is skipped, because the lock shows that its process is still running the step.
    """
    abandoned = QueueSweep.objects.using(using).filter(
        state=BulkState.RUNNING, stepping=True, stepped_at__lt=Now() - ABANDONED_AFTER
    )
    with read_committed(using):
        ops = list(abandoned.select_for_update(skip_locked=True).values_list("op", flat=True))
        abandoned.filter(op__in=ops).update(
            state=BulkState.STOPPED,
            stepping=False,
            ended_at=timezone.now(),
            error=ABANDONED_ERROR.format(size=STEP_SIZE),
        )


def stop(op: str, *, actor: str) -> bool:
    """Stop a running operation. Return False if it has already ended."""
    return _transition(
        op,
        BulkState.RUNNING,
        state=BulkState.STOPPED,
        ended_at=timezone.now(),
        ended_by=note_text(actor, what="actor"),
        error="",
    )


def resume(op: str) -> bool:
    """Resume a stopped bulk operation on the messages that it originally covered. Return False if
    no stopped operation has this `op`.
    """
    return _transition(
        op,
        BulkState.STOPPED,
        state=BulkState.RUNNING,
        ended_at=None,
        ended_by="",
        error="",
        failures=0,
        due_at=Now(),
    )


def _transition(op: str, before: BulkState, **changed: object) -> bool:
    # The update waits for a running step, which would otherwise overwrite this state.
    return bool(_update(QueueSweep.objects.using(_using()).filter(op=op, state=before), **changed))


def _update(rows: QuerySet[QueueSweep], **changed: object) -> int:
    return retry_read_committed(lambda: rows.update(**changed), using=rows.db)


def _has_repeatable_steps(alias: str) -> bool:
    try:
        store: QueueStore = queue_store(alias)
    except CoordinationError:
        return True  # the step itself will report the error
    return Capability.REPEATABLE_STEPS in store.capabilities


def _using() -> str:
    return conf.current().transactions.using
