"""`Delivery`: a reserved message, as its consumer sees it."""

import json
from collections.abc import Mapping
from datetime import datetime
from types import MappingProxyType
from typing import Any, Final

from coordination.kernel import typed_values
from coordination.kernel.timestamps import from_us
from coordination.queues.client.options import Seconds
from coordination.queues.client.queue_handle import QueueHandle
from coordination.queues.core.attempt import AttemptProgress
from coordination.queues.core.resent_ids import original_of
from coordination.queues.core.types import ReservedMessage
from coordination.runtime import hand_overs

_NOT_DECODED: Final = object()
_DECODER = json.JSONDecoder()
_DECODE_ERRORS = (ValueError, RecursionError)


class Delivery:
    """A message that a consumer holds until it is settled or its lease ends at `trusted_until`."""

    def __init__(
        self, queue: QueueHandle, message: ReservedMessage, *, trusted_until: float
    ) -> None:
        self.queue: Any = queue  # importing `Queue` would be circular
        """The `Queue` that the message was reserved from."""
        self.trusted_until = trusted_until
        """When this consumer's lease on the message ends, on this process's monotonic clock.

        The lease is counted from before the request to the store was sent, so it does not end
        sooner in the store.
        """
        self.lost = False
        """Whether the lease is known to be lost."""
        self._message = message
        self._body: Any = _NOT_DECODED
        self._progress = AttemptProgress()
        hand_overs.mark()

    @property
    def settled(self) -> bool:
        """Whether the message was acked, nacked or rejected, alone or in a batch."""
        return self._progress.is_settled

    @settled.setter
    def settled(self, is_settled: bool) -> None:
        self._progress.is_settled = is_settled

    @property
    def id(self) -> str:
        """The message id, which is the same for every attempt."""
        return self._message.id

    @property
    def receipt(self) -> str:
        """The token needed to ack, nack or reject this delivery. It can be passed to another
        process.
        """
        return self._message.receipt

    @property
    def attempts(self) -> int:
        """The number of times the message was delivered, including this one."""
        return self._message.attempts

    @property
    def body(self) -> Any:
        """The decoded body, or the raw str or bytes of a RabbitMQ message that is not JSON."""
        # Not a cached_property, whose lock would cost more than the decoding.
        if self._body is _NOT_DECODED:
            self._body = typed_values.unwrap(decode_body(self._message.body))
        return self._body

    @property
    def headers(self) -> Mapping[str, Any]:
        """The headers that were published with the message."""
        return MappingProxyType(typed_values.unwrap(json.loads(self._message.headers)))

    @property
    def priority(self) -> int:
        """The priority, from 0 (lowest) to 9 (highest)."""
        return self._message.priority

    @property
    def group(self) -> str | None:
        """The group that the message was published in."""
        return self._message.group or None

    @property
    def suspect(self) -> bool:
        """Whether the previous lease expired, so the message may have crashed its consumer."""
        return self._message.suspect

    @property
    def published_at(self) -> datetime:
        """When the message was published, by the store's clock."""
        return from_us(self._message.published_us)

    @property
    def expires_at(self) -> datetime | None:
        """When the message expires, or None if it does not."""
        return from_us(self._message.expires_us) if self._message.expires_us else None

    @property
    def source(self) -> str | None:
        """For a dead letter, the queue in which it failed."""
        return self._message.source or None

    @property
    def error(self) -> str | None:
        """The error of the previous attempt."""
        return self._message.error or None

    def ack(self) -> None:
        """Acknowledge the message. Raises StaleReceipt if this consumer no longer holds the
        message.
        """
        self.queue.ack(self)

    def nack(self, *, delay: Seconds | None = None, error: object = "") -> None:
        """Retry the message after `delay` seconds, or dead-letter it if this was the last attempt.

        Without `delay`, the backoff grows with each attempt. Raises the same errors as `ack`.
        """
        self.queue.nack(self, delay=delay, error=error)

    def reject(self, *, error: object = "") -> None:
        """Dead-letter the message without retrying it. Raises the same errors as `ack`."""
        self.queue.reject(self, error=error)

    def extend(self, seconds: Seconds | None = None) -> None:
        """Extend the lease to `seconds` from now (default: the visibility timeout). Raises the same
        errors as `ack`.
        """
        self.queue.extend(self, seconds=seconds)

    async def aack(self) -> None:
        """Async version of `ack`."""
        await self.queue.aack(self)

    async def anack(self, *, delay: Seconds | None = None, error: object = "") -> None:
        """Async version of `nack`."""
        await self.queue.anack(self, delay=delay, error=error)

    async def areject(self, *, error: object = "") -> None:
        """Async version of `reject`."""
        await self.queue.areject(self, error=error)

    async def aextend(self, seconds: Seconds | None = None) -> None:
        """Async version of `extend`."""
        await self.queue.aextend(self, seconds=seconds)

    def __repr__(self) -> str:
        return f"<Delivery {self.id} of {self.queue.name}, attempt {self.attempts}>"


def progress_of(delivery: Delivery) -> AttemptProgress:
    """Return the state through which a handler's `ack`, `nack` or `reject` reaches its consumer."""
    return delivery._progress


def message_of(delivery: Delivery) -> ReservedMessage:
    """Return the message as the store sent it, from which a child process builds its delivery."""
    return delivery._message


def identity_of(delivery: Delivery) -> str:
    """Return the text that all attempts at a message share, and no other message of its queue."""
    return original_of(delivery._message.key or delivery.id)


def published_body(delivery: Delivery) -> Any:
    """Return the body without the changes that the handler may have made to it."""
    return typed_values.unwrap(decode_body(delivery._message.body))


def decode_body(body: str | bytes) -> Any:
    """Decode a JSON message body. Return the body unchanged if it is not JSON.

    `raw_decode` is tried first, because it is faster and handles the JSON that Concord writes,
    which has no surrounding whitespace. Other publishers' bodies fall back to `json.loads`.
    """
    if isinstance(body, bytes):
        return body
    try:
        value, end = _DECODER.raw_decode(body)
        return value if end == len(body) else json.loads(body)
    except _DECODE_ERRORS:
        pass
    try:
        return json.loads(body)
    except _DECODE_ERRORS:
        return body
