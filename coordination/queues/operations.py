"""Operator actions on queues. Each uses the public queue API, and the store records it as an event.

A bulk operation affects at most as many messages as the operator was shown, and none that were
published later. To ensure this, its first step runs before `start_bulk` returns, and limits the
operation to the messages in the queue at that time. The remaining steps (see `bulk/runner.py`) run
even if the requesting process dies.
"""

import json
import logging
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from coordination import conf
from coordination.base.admin.reasons import require_actor, require_reason
from coordination.connections.django_db.deadlines import translate_timeouts
from coordination.connections.django_db.errors import DatabaseOutcomeUnknown, DatabaseUnavailable
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.kernel.reprs import short_repr
from coordination.kernel.text_sanitizer import note_text
from coordination.queues.api import Queue, queue
from coordination.queues.bulk import runner
from coordination.queues.bulk.auditing import bulk_counts, bulk_problem, queue_intervention
from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.client.options import check_count
from coordination.queues.core.types import (
    Capability,
    MessageKey,
    PeekedMessage,
    QueueStats,
)
from coordination.queues.stores.declaration_cache import get_declaration
from coordination.security.audit.actions import Action
from coordination.security.audit.api import RunningIntervention, intervention
from coordination.security.audit.results import ONE_CHANGE, ONE_SKIPPED, ActionCounts

logger = logging.getLogger(__name__)

INLINE_RUN_S: Final = 1.5
"""The seconds for which a redrive, move or purge runs in the caller's process before the sweeper
takes over.
"""
BULK_ACTIONS: Final = {
    BulkAction.PURGE: Action.PURGE_QUEUE,
    BulkAction.REDRIVE: Action.REDRIVE_QUEUE,
    BulkAction.MOVE: Action.MOVE_QUEUE,
}
_OP_PATTERN: Final = re.compile(r"^[A-Za-z0-9]{8,64}$")


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueRef:
    """A reference to a queue: its store alias and its name."""

    store: str
    name: str

    @property
    def queue(self) -> Queue:
        """The `Queue` object that this reference names.

        Raises InvalidName, InvalidArgument or NotSupportedByStore.
        """
        return queue(self.name, using=self.store)


@dataclass(frozen=True, slots=True, kw_only=True)
class BulkRequest:
    """A request to redrive, move or purge the messages of a queue."""

    op: str
    """An idempotency key that the caller chooses."""
    verb: BulkAction
    place: QueueRef
    at_most: int
    """The maximum number of messages to affect: the count that the operator was shown."""
    to: str = ""
    """For a move, the target queue in the same store."""
    last_seq: int | None = None
    """The sequence number of the last message to affect.

    With None, the operation covers the messages that are in the queue when it starts.
    """
    chosen: Sequence[MessageKey] = ()
    """If not empty, the only messages to affect."""


# Reading


def stats(ref: QueueRef) -> QueueStats:
    """Return the queue's current statistics, read from its store.

    Raises StoreUnavailable or OutcomeUnknown if the store does not respond.
    """
    return ref.queue.stats()


def capabilities(ref: QueueRef) -> frozenset[Capability]:
    """Return the features that the queue's store supports. Raises the same errors as
    `QueueRef.queue`.
    """
    return ref.queue.store.capabilities


def find_message(ref: QueueRef, message: str) -> PeekedMessage | None:
    """Return the message with this id, including its body, or None if it is not found.

    Raises NotSupportedByStore if the store cannot peek and the queue is no dead-letter queue, and
    StoreUnavailable or OutcomeUnknown if the store does not respond.
    """
    holder = ref.queue
    if Capability.PEEK not in holder.store.capabilities and not source_queues(ref):
        holder.require(Capability.PEEK)
    return holder.store.find(holder.declared, message)


def source_queues(ref: QueueRef) -> list[str]:
    """Return the names of the queues that have this queue as their dead-letter queue."""
    store = ref.queue.store
    return [
        name for name in store.names() if get_declaration(store, name, {}).dead_letter == ref.name
    ]


# Pausing


def pause(ref: QueueRef, *, publishing: bool, consuming: bool, actor: str, reason: str) -> bool:
    """Pause publishing, consuming or both. Return False if the queue was already in that state.

    Raises InvalidArgument without a reason, NotSupportedByStore, StoreUnavailable (nothing was
    changed) or OutcomeUnknown.
    """
    with queue_intervention(
        Action.PAUSE_QUEUE, ref.store, ref.name, actor=actor, reason=reason
    ) as record:
        if not publishing and not consuming:
            raise InvalidArgument("Nothing to pause: choose publishing, consuming or both.")
        return _set_paused(
            ref, record, publishing=publishing, consuming=consuming, actor=actor, reason=reason
        )


def resume(ref: QueueRef, *, actor: str, reason: str) -> bool:
    """Resume publishing and consuming. Return False if neither was paused. Raises the same errors
    as `pause`.
    """
    with queue_intervention(
        Action.RESUME_QUEUE, ref.store, ref.name, actor=actor, reason=reason
    ) as record:
        return _set_paused(
            ref, record, publishing=False, consuming=False, actor=actor, reason=reason
        )


def _set_paused(
    ref: QueueRef,
    record: RunningIntervention,
    *,
    publishing: bool,
    consuming: bool,
    actor: str,
    reason: str,
) -> bool:
    require_actor(actor)
    require_reason(reason)
    current = _stats_before_change(ref)
    before = {
        "publishing_paused": current.publishing_paused,
        "consuming_paused": current.consuming_paused,
    }
    if publishing or consuming:  # Pausing one operation must not resume the other.
        publishing = publishing or current.publishing_paused
        consuming = consuming or current.consuming_paused
    after = {"publishing_paused": publishing, "consuming_paused": consuming}
    record.before |= before
    if before == after:
        record.after = after
        record.counts = ActionCounts()
        return False
    ref.queue.pause(publishing=publishing, consuming=consuming, actor=actor, reason=reason)
    record.after = after
    record.counts = ONE_CHANGE
    action = "paused" if publishing or consuming else "resumed"
    logger.info("queue %s on %s %s by %s", ref.name, ref.store, action, actor)
    return True


def _stats_before_change(ref: QueueRef) -> QueueStats:
    try:
        return stats(ref)
    except OutcomeUnknown as error:
        # Only the read timed out. The change itself was never sent.
        raise StoreUnavailable(str(error), name=ref.name, store=ref.store) from error


# Bulk operations


def start_bulk(
    request: BulkRequest, *, actor: str, reason: str, within_s: float = INLINE_RUN_S
) -> QueueSweep:
    """Start a redrive, purge or move, and return the `QueueSweep` row that tracks its progress.

    The operation runs in this process for up to `within_s` seconds, and the sweeper finishes the
    rest. Repeating a request with the same `op` continues the same operation.

    Raises InvalidArgument if `op` belongs to a different request, the target is invalid, `at_most`
    is not positive or the reason is missing. Raises NotSupportedByStore, QueueFull or
    StoreUnavailable if nothing was changed, and OutcomeUnknown if the first step may have been
    applied.
    """
    ref, details = request.place, {"op": request.op, "at_most": request.at_most, "to": request.to}
    with queue_intervention(
        BULK_ACTIONS[request.verb], ref.store, ref.name, actor=actor, reason=reason, **details
    ) as record:
        row = _start_bulk(request, actor=actor, reason=reason, within_s=within_s)
        _report_progress(record, row)
        return row


def _start_bulk(request: BulkRequest, *, actor: str, reason: str, within_s: float) -> QueueSweep:
    require_actor(actor)
    require_reason(reason)
    _check_request(request)
    using = conf.current().transactions.using
    actor, reason = note_text(actor, what="actor"), note_text(reason, what="reason")
    fields = {
        "verb": request.verb.value,
        "store": request.place.store,
        "queue": request.place.name,
        "to": request.to,
        "at_most": request.at_most,
    }
    store = request.place.queue.store
    cursor = None if request.last_seq is None else store.first_cursor(request.last_seq)
    initial = {"state": BulkState.RUNNING, "cursor": cursor, "actor": actor, "reason": reason}
    if request.chosen:
        chosen = json.dumps(sorted(request.chosen)[: request.at_most])
        initial |= {"cursor": None, "chosen": chosen}
    with translate_timeouts(using):
        row, created = QueueSweep.objects.using(using).get_or_create(
            op=request.op, defaults=fields | initial
        )
    if not created and any(getattr(row, field) != value for field, value in fields.items()):
        raise InvalidArgument(
            f"The operation id {request.op!r} already belongs to a different operation "
            f"({row.verb} {row.queue}). Pass a new id as `op`."
        )
    if created:
        logger.info("%s of queue %s on %s by %s", row.verb, row.queue, row.store, actor)
    with _under_way():
        error = runner.advance(request.op, within_s=within_s)
        row.refresh_from_db(using=using)
    if error is not None and row.steps == 0:
        raise error
    return row


def resume_bulk(op: str, *, actor: str, within_s: float = INLINE_RUN_S) -> QueueSweep:
    """Continue a bulk operation that was stopped or is waiting for a retry. Raises the same errors
    as `start_bulk` and `get_bulk`.
    """
    with intervention(
        Action.RESUME_BULK, object="queue", name=op, actor=actor, reason=""
    ) as record:
        require_actor(actor)
        row = get_bulk(op)
        record.before = {"store": row.store, "queue": row.queue, **_progress(row)}
        if runner.resume(op):
            logger.info("%s of queue %s resumed by %s", row.verb, row.queue, actor)
        steps, was_done = row.steps, row.state == BulkState.DONE
        with _under_way():
            error = runner.advance(op, within_s=within_s)
            row = get_bulk(op)
        if error is not None and row.steps == steps:
            raise error
        _report_progress(record, row)
        if was_done:
            record.counts = ActionCounts()
        return row


def stop_bulk(op: str, *, actor: str) -> QueueSweep:
    """Stop a bulk operation without undoing its completed steps. Raises InvalidArgument."""
    with intervention(Action.STOP_BULK, object="queue", name=op, actor=actor, reason="") as record:
        require_actor(actor)
        row = get_bulk(op)
        record.before = {"store": row.store, "queue": row.queue, **_progress(row)}
        if was_running := runner.stop(op, actor=actor):
            logger.info("%s of queue %s stopped by %s", row.verb, row.queue, actor)
        with _under_way():
            row = get_bulk(op)
        record.after = _progress(row)
        record.counts = ONE_CHANGE if was_running else ONE_SKIPPED
        return row


def get_bulk(op: str) -> QueueSweep:
    """Return the row of a bulk operation. Raises InvalidArgument if it does not exist."""
    using = conf.current().transactions.using
    with translate_timeouts(using):
        row = QueueSweep.objects.using(using).filter(op=op).first()
    if row is None:
        raise InvalidArgument(f"There is no bulk operation with the id {short_repr(op)}.")
    return row


@contextmanager
def _under_way() -> Iterator[None]:
    """Raise OutcomeUnknown if the database is lost after the call has changed something."""
    try:
        with translate_timeouts(conf.current().transactions.using):
            yield
    except DatabaseUnavailable as error:
        raise DatabaseOutcomeUnknown(
            str(error), store=error.store, reason=error.reason
        ) from error.__cause__


def _report_progress(record: RunningIntervention, row: QueueSweep) -> None:
    record.after = _progress(row)
    record.counts = bulk_counts([row])
    record.problem = bulk_problem([row])


def _progress(row: QueueSweep) -> dict[str, Any]:
    return {"state": row.state, "messages": row.done}


def _check_request(request: BulkRequest) -> None:
    """Validate a request before it is saved or any message is changed."""
    if not _OP_PATTERN.match(request.op):
        raise InvalidArgument(
            "The operation id `op` must be 8 to 64 letters and digits, not "
            f"{short_repr(request.op)}."
        )
    check_count(request.at_most, what="at_most")
    source = request.place.queue
    if request.verb is BulkAction.MOVE:
        source.require(Capability.MOVE)
        if request.to == request.place.name:
            raise InvalidArgument(
                f"Cannot move messages from queue {request.to!r} to itself. Name another queue."
            )
        queue(request.to, using=request.place.store)
    elif request.verb is BulkAction.REDRIVE and source.declared.dead_letter is None:
        raise InvalidArgument(
            f"Queue {request.place.name!r} has no dead-letter queue to redrive from, so there are "
            "no failed messages to send back to it."
        )


# Single messages


def discard(ref: QueueRef, message: str, *, actor: str, reason: str) -> bool:
    """Delete one message. Return False if it is gone or in flight.

    Raises InvalidArgument without a reason, NotSupportedByStore, StoreUnavailable (nothing was
    changed) or OutcomeUnknown.
    """
    with queue_intervention(
        Action.DISCARD_MESSAGE, ref.store, ref.name, actor=actor, reason=reason, message=message
    ) as record:
        _require_metadata(actor, reason)
        done = ref.queue.purge(only=message, actor=actor, reason=reason)
        record.after = {"messages": done}
        record.counts = ONE_CHANGE if done else ONE_SKIPPED
        return _log_if_done("deleted", ref, message, done, actor)


def requeue(ref: QueueRef, message: str, *, actor: str, reason: str) -> bool:
    """Move one dead letter back into this queue. Return False if it is gone or in flight. Raises
    the same errors as `discard`.
    """
    with queue_intervention(
        Action.REQUEUE_MESSAGE, ref.store, ref.name, actor=actor, reason=reason, message=message
    ) as record:
        _require_metadata(actor, reason)
        done = ref.queue.redrive(only=message, actor=actor, reason=reason)
        record.after = {"messages": done}
        record.counts = ONE_CHANGE if done else ONE_SKIPPED
        return _log_if_done("redriven", ref, message, done, actor)


def move(ref: QueueRef, message: str, *, to: str, actor: str, reason: str) -> bool:
    """Move one message to another queue of the same store. Return False if it is gone or in flight.
    Raises QueueFull, and the same errors as `discard`.
    """
    with queue_intervention(
        Action.MOVE_MESSAGE, ref.store, ref.name, actor=actor, reason=reason, message=message, to=to
    ) as record:
        _require_metadata(actor, reason)
        done = ref.queue.move(to, only=message, actor=actor, reason=reason)
        record.after = {"messages": done}
        record.counts = ONE_CHANGE if done else ONE_SKIPPED
        return _log_if_done(f"moved to {to}", ref, message, done, actor)


def _require_metadata(actor: str, reason: Any) -> None:
    require_actor(actor)
    require_reason(reason)


def _log_if_done(action: str, ref: QueueRef, message: str, done: int, actor: str) -> bool:
    if done:
        logger.info("message %s of queue %s %s by %s", message, ref.name, action, actor)
    return bool(done)
