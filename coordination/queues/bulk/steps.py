"""Moves, redrives or purges a queue's messages in the caller's process, in idempotent steps.

Only the messages that are in the queue at the first step are affected.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    QueueFull,
)
from coordination.kernel.reprs import short_repr
from coordination.kernel.text_sanitizer import storable, unstorable_reason
from coordination.queues.client import op_ids
from coordination.queues.client.options import check_count
from coordination.queues.core.types import BulkStepResult, Capability, Declaration
from coordination.queues.stores.protocol import QueueStore
from coordination.runtime.process_identity import identity
from coordination.runtime.retry import retry_if_unknown
from coordination.security.audit.api import add_details

STEP_SIZE = 200
"""The number of messages that one step of a move, redrive or purge handles.

It is small because a step is atomic and blocks other calls to the store.
"""
METADATA_LENGTH_MAX = 500

ProgressCallback = Callable[[int], None]
"""A callback that receives the number of messages processed so far, after each step."""


def run_steps(
    step: Callable[[str, int, str | None, int], BulkStepResult],
    *,
    store: QueueStore,
    limit: int | None,
    progress: ProgressCallback | None,
) -> int:
    """Run a move, redrive or purge in batches, and return the number of messages processed.

    Each batch is one call of `step(op_id, batch_size, cursor, deadline_ms)`. The calls continue
    until a result has no cursor or `limit` messages are processed.

    Raises the error of a failed step. If earlier steps succeeded, the error states how many
    messages they processed.
    """
    if limit is not None:
        check_count(limit, what="limit")
    op, done, number = op_ids.new(), 0, 0
    add_details(op=op)  # a message's history leads to the audit log by this id
    cursor: str | None = None
    while limit is None or done < limit:
        size = STEP_SIZE if limit is None else min(STEP_SIZE, limit - done)
        call = partial(step, op_ids.for_step(op, number), size, cursor)
        try:
            if Capability.REPEATABLE_STEPS in store.capabilities:
                result = retry_if_unknown(call, deadline_ms=store.deadline_ms)
            else:  # a retry would take other messages, and not count those of the first try
                result = call(store.deadline_ms)
        except CoordinationError as error:
            if not done:
                raise
            raise _partial_failure(error, done) from error
        done, number, cursor = done + result.done, number + 1, result.cursor
        if progress is not None:
            progress(done)
        if cursor is None:
            break
    return done


def _partial_failure(error: CoordinationError, done: int) -> CoordinationError:
    """Return the error to raise when a step fails after earlier steps processed `done` messages.
    Unlike the step's own error, it does not claim that nothing was changed.
    """
    details = {"name": error.name, "store": error.store, "reason": error.reason}
    message = f"Stopped after {done} messages: {error}"
    if not isinstance(error, QueueFull):
        return OutcomeUnknown(message, **details)
    full = QueueFull(message, **details)
    full.applied = None
    return full


def pick_message(
    store: QueueStore,
    source: Declaration,
    to: Declaration | None,
    message: Any,
    *,
    dead_letters_of: str | None,
    metadata: Mapping[str, str],
) -> int:
    """Move one message by id, or delete it if `to` is None. Return 1 on success, or 0 if the
    message is missing or in flight.
    """
    if not isinstance(message, str) or message.split() != [message] or unstorable_reason(message):
        raise InvalidArgument(
            f"The argument `only` must be a message id, not {short_repr(message)}."
        )
    op = op_ids.new()
    return retry_if_unknown(
        lambda deadline_ms: int(
            store.pick(
                source,
                message,
                to=to,
                op=op,
                dead_letters_of=dead_letters_of,
                metadata=metadata,
                deadline_ms=deadline_ms,
            )
        ),
        deadline_ms=store.deadline_ms,
    )


def audit_metadata(actor: Any, reason: Any) -> Mapping[str, str]:
    """Return the actor and reason to record with an operation. Raises InvalidArgument."""
    for what, text in (("actor", actor), ("reason", reason)):
        if not isinstance(text, str):
            raise InvalidArgument(f"{what} must be a str, not {short_repr(text)}.")
    return {
        "actor": storable((actor or identity())[:METADATA_LENGTH_MAX]),
        "reason": storable(reason[:METADATA_LENGTH_MAX]),
    }
