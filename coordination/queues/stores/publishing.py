"""Sends a batch of messages to a store, and records it for `coordination.testing`."""

from collections.abc import Sequence
from typing import NamedTuple

from coordination import conf
from coordination.connections import per_test_namespace
from coordination.queues.core.types import Declaration, OutgoingMessage, PublishResult
from coordination.queues.stores.protocol import QueueStore
from coordination.runtime.retry import retry_if_unknown

PARTLY_REJECTED = "some messages were rejected"
"""The `reason` of an OutcomeUnknown that concerns only its own batch, not the store."""


class Publication(NamedTuple):
    """The messages that one call published."""

    store: str
    queue: str
    messages: Sequence[OutgoingMessage]
    op: str | None = None
    """The call's op id if the store is a database, whose rollback deletes the op id's result."""


def publish(
    store: QueueStore,
    queue: Declaration,
    batch: Sequence[OutgoingMessage],
    *,
    op: str,
    result_ttl_ms: int,
    digest: str = "",
    retry: bool = True,
) -> list[PublishResult]:
    """Call `store.publish`. If the reply is lost, retry with the same op id within the deadline.

    Pass `retry=False` if the call joins a transaction, because an error aborts that transaction.
    """
    is_recording = per_test_namespace.current is not None
    if is_recording:
        # Keep the op id's saved result longer: it shows the test that the call was not rolled back.
        result_ttl_ms = max(result_ttl_ms, conf.current().op_id_ttl_ms)

    def send(deadline_ms: int | None) -> list[PublishResult]:
        return store.publish(
            queue, batch, op=op, result_ttl_ms=result_ttl_ms, digest=digest, deadline_ms=deadline_ms
        )

    results = retry_if_unknown(send, deadline_ms=store.deadline_ms) if retry else send(None)
    if is_recording:
        # A duplicate gets the id of the first message with its dedup id.
        new = [each for each, result in zip(batch, results, strict=True) if result.id == each.id]
        record(Publication(store.alias, queue.name, new, op if store.database else None))
    return results


def record(publication: Publication) -> None:
    """Record messages for a test that uses `coordination.testing`. Otherwise do nothing."""
    if (test := per_test_namespace.current) is not None:
        test.publications.append(publication)
