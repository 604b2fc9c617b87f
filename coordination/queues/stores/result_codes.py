"""Converts the result strings of store operations, such as "full", to values and exceptions."""

import json
from collections.abc import Callable, Sequence

from coordination.exceptions import NotSupportedByStore, QueueFull, QueuePaused
from coordination.queues.core.types import (
    BulkStepResult,
    Declaration,
    MessageKey,
    OutgoingMessage,
    PublishResult,
)

LEASE_EXPIRED_ERROR = "Its taker said nothing in time."
"""The error text saved with a message whose lease expired on its last attempt.

Do not change the text: it is stored with messages, and all stores must match the text that the
PostgreSQL function `concord_queue_bring_on` writes.
"""


def parse_publish_result(
    result: str, batch: Sequence[OutgoingMessage], *, queue: Declaration, store: str
) -> list[PublishResult]:
    """Convert a store's reply to a publish call into one result per message of `batch`.

    Raises QueueFull or QueuePaused if the store rejected the call.
    """
    if result == "ok":
        return [PublishResult(each.id) for each in batch]
    if result == "full":
        raise queue_full(queue, store=store)
    if result == "paused":
        raise queue_paused(queue, store=store)
    ids = result.split(" ")[1:]
    return [PublishResult(id_, id_ != each.id) for id_, each in zip(ids, batch, strict=True)]


def queue_full(queue: Declaration, *, store: str) -> QueueFull:
    """Build the error for a queue that would exceed its `max_length`."""
    return QueueFull(
        f"Queue {queue.name!r} would exceed its max_length of {queue.max_length} messages, so "
        "nothing was published. Retry when consumers have caught up, or raise max_length.",
        name=queue.name,
        store=store,
    )


def queue_paused(queue: Declaration, *, store: str) -> QueuePaused:
    """Build the error for a queue whose publishing an operator has paused."""
    return QueuePaused(
        f"Queue {queue.name!r}: publishing is paused, so nothing was published. Call resume() to "
        "accept messages again.",
        name=queue.name,
        store=store,
    )


def parse_step_result(result: str, *, to: Declaration, store: str) -> BulkStepResult:
    """Parse a store's "<count> <cursor>" result for one step of a move, redrive or purge.

    Raises QueueFull if the result is "full": the target queue `to` has no capacity left.
    """
    if result == "full":
        raise queue_full(to, store=store)
    done, _, cursor = result.partition(" ")
    return BulkStepResult(int(done), cursor or None)


def step_through(
    keys: Sequence[MessageKey],
    limit: int,
    cursor: str | None,
    step: Callable[[Sequence[MessageKey]], BulkStepResult],
) -> BulkStepResult:
    """Run `step` on the next `limit` keys of a `QueueStore.transfer`, whose cursor is an index.

    `step` returns a cursor only if the target queue had no room for all, so they are tried again.
    """
    start = int(cursor or 0)
    done, unfinished = step(keys[start : start + limit])
    following = start if unfinished else start + limit
    return BulkStepResult(done, str(following) if following < len(keys) else None)


def parse_pick_result(
    result: str, message: str, *, queue: Declaration, to: Declaration | None, store: str
) -> bool:
    """Return whether the message was moved or deleted: False if it is missing or in flight.

    Raises QueueFull, or NotSupportedByStore if the message is too far from the front of a Redis
    queue to be found. In both cases nothing was changed.
    """
    if result == "full" and to is not None:
        raise QueueFull(
            f"Queue {to.name!r} has reached its max_length of {to.max_length} messages, so "
            f"message {message!r} stays in {queue.name!r}.",
            name=to.name,
            store=store,
        )
    if result == "far":
        raise NotSupportedByStore(
            f"Message {message!r} is too far from the front of queue {queue.name!r} on {store!r} "
            "to be moved or deleted by id. Retry when the queue is shorter.",
            name=queue.name,
            store=store,
        )
    return result == "1"


def encode_error(error: str) -> str:
    """Encode an error text as the single line of JSON that stores save."""
    return json.dumps(error) if error else ""


def decode_error(encoded: str) -> str:
    """Decode an error text that `encode_error` encoded."""
    return str(json.loads(encoded)) if encoded else ""


def hold_rejected(result: str, queue: Declaration, *, store: str) -> QueueFull | QueuePaused:
    """Build the error for a transaction's capacity reservation that the store rejected as "full" or
    "paused".
    """
    if result == "paused":
        return queue_paused(queue, store=store)
    return QueueFull(
        f"Queue {queue.name!r} would exceed its max_length of {queue.max_length} messages, "
        "counting those of open transactions, so nothing was published.",
        name=queue.name,
        store=store,
    )
