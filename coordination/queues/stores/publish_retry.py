"""Publishes queue messages at once, outside any transaction, and retries if the reply is lost."""

from collections.abc import Sequence

from coordination.queues.core.types import Declaration, OutgoingMessage, PublishResult
from coordination.queues.stores import published_in_tests
from coordination.queues.stores.protocol import QueueStore
from coordination.runtime.retry import retry_if_unknown


def publish_with_retry(
    store: QueueStore,
    declared: Declaration,
    batch: Sequence[OutgoingMessage],
    *,
    op: str,
    result_ttl_ms: int,
    digest: str = "",
) -> list[PublishResult]:
    """Publish a batch now. If the reply is lost, retry with the same op id until the deadline."""
    return retry_if_unknown(
        lambda deadline_ms: published_in_tests.publish(
            store,
            declared,
            batch,
            op=op,
            result_ttl_ms=result_ttl_ms,
            digest=digest,
            deadline_ms=deadline_ms,
        ),
        deadline_ms=store.deadline_ms,
    )
