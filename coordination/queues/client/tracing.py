"""OpenTelemetry tracing for queues.

A message's headers identify the span that published it, and the handler's span links to that span.
"""

import json
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext

from coordination.connections import tracing
from coordination.connections.tracing import HEADER, RecordedSpan
from coordination.queues.client.delivery import Delivery
from coordination.queues.core.types import OutgoingMessage


def with_trace_context(batch: Sequence[OutgoingMessage]) -> Sequence[OutgoingMessage]:
    """Return the messages with the current OpenTelemetry span's `traceparent` in their headers.

    The messages are unchanged if no span is being recorded. Call this after `digest_of(batch)`, the
    hash that detects an op id reused for different messages. Otherwise a retry from another span
    would have a different hash and would not be recognised as the same call.
    """
    traceparent = tracing.traceparent()
    if not traceparent:
        return batch
    context = {HEADER: traceparent}
    return [
        each._replace(headers=json.dumps(context | json.loads(each.headers), separators=(",", ":")))
        for each in batch
    ]


def handler_span(queue: str, delivery: Delivery) -> AbstractContextManager[RecordedSpan | None]:
    """Return a context manager for the span of a message's handler."""
    if not tracing.is_enabled():
        return nullcontext()
    attributes: dict[str, str | int | bool] = {
        "messaging.system": "concord",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": queue,
        "messaging.message.id": delivery.id,
        "concord.attempt": delivery.attempts,
    }
    traceparent = delivery.headers.get(HEADER)
    return tracing.use_and_end(
        tracing.start(f"process {queue}", attributes, link=traceparent, kind="CONSUMER")
    )
