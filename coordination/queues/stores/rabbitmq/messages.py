"""The AMQP format of messages: the body unchanged, and all metadata in `concord-*` headers."""

import json
import logging
import re
from collections.abc import Mapping
from functools import cache
from hashlib import blake2b
from secrets import token_hex
from typing import Any, NamedTuple

from coordination.connections.rabbitmq.store import AmqpDelivery, AmqpMessage, Channel
from coordination.kernel import typed_values
from coordination.kernel.timestamps import from_us
from coordination.queues.core.types import (
    Declaration,
    MessageState,
    OutgoingMessage,
    PeekedMessage,
    ReservedMessage,
    ScannedMessage,
)
from coordination.queues.stores.message_encryption import decode_for_peek
from coordination.queues.stores.rabbitmq import topology
from coordination.queues.stores.rabbitmq.delivery_state import AttemptStart, EarlierStart
from coordination.runtime import clock

logger = logging.getLogger(__name__)

HEADERS, AT, SOURCE, ERROR = "concord-headers", "concord-at", "concord-source", "concord-error"
COPY = "concord-copy"
"""The header with an id for each published copy of a message.

If two deliveries have the same message id, this header shows whether RabbitMQ redelivered one copy
or the message was published twice.
"""
FOREIGN = "concord-foreign"
"""The header that marks Concord's copy of a message that another program has published."""
_COPIED_HEADERS = (HEADERS, AT)
_VALID_ID = re.compile(r"[!-~]{1,255}")


class UnackedMessage(NamedTuple):
    """A message that RabbitMQ delivered to this process and that is not acked yet."""

    channel: Channel
    message: AmqpDelivery
    id: str
    """The message's id in a form that fits in a receipt, from `id_of(message)`."""
    key: str
    """The identity under which its attempts are counted and its duplicates are recognized."""


def received(channel: Channel, message: AmqpDelivery) -> UnackedMessage:
    """Identify a delivered message. Another program may give different messages the same id."""
    id_ = id_of(message)
    key = _foreign_key(message, id_) if is_foreign(message) else id_
    return UnackedMessage(channel, message, id_, key=key)


def _foreign_key(message: AmqpDelivery, id_: str) -> str:
    body = message.body.encode() if isinstance(message.body, str) else message.body
    digest = blake2b(ascii((id_, message.headers.get(HEADERS))).encode(), digest_size=16)
    digest.update(body)
    return f"foreign-{digest.hexdigest()}"


def is_foreign(message: AmqpDelivery) -> bool:
    """Return whether another program has published the message, or the original of this copy."""
    return FOREIGN in message.headers or not copy_id_of(message)


def earlier_key(unacked: UnackedMessage) -> str:
    """Return the key under which Concord 0.7 may have started a foreign message, or ''.

    That release used the id alone. Its own copies of a message keep that key.
    """
    message = unacked.message
    is_original = not copy_id_of(message)
    return unacked.id if message.id and is_original and _deliveries(message) else ""


def envelope(message: OutgoingMessage, queue: Declaration, *, copy: str = "") -> AmqpMessage:
    """Convert an outgoing Concord message to an AMQP message.

    Its timestamp comes from the publisher's clock, because the broker's timestamps have only whole
    seconds.
    """
    headers: dict[str, Any] = {AT: _now_us(), COPY: copy or token_hex(6)}
    if message.headers != "{}":
        headers[HEADERS] = message.headers
    return AmqpMessage(queue.name, message.id, message.body, headers)


def fresh_copy(message: AmqpDelivery, id_: str, *, to: str) -> AmqpMessage:
    """Build a copy of a message as it was first published, without its failure history."""
    headers = {name: message.headers[name] for name in _COPIED_HEADERS if name in message.headers}
    headers.setdefault(AT, _now_us())
    headers[COPY] = token_hex(6)
    if is_foreign(message):
        headers[FOREIGN] = 1
    return AmqpMessage(to, id_, message.body, headers)


def exact_copy(message: AmqpDelivery, id_: str, *, to: str, copy: str | None = None) -> AmqpMessage:
    """Build a copy of a message for republishing, without the headers that the broker added.

    Concord's dead-letter headers are kept. `copy` is the new value of the `concord-copy` header,
    which distinguishes copies of one message. Pass None to keep the current value, for a copy that
    takes the place of the original.
    """
    plain = fresh_copy(message, id_, to=to)
    extra = {COPY: copy_id_of(message) if copy is None else copy}
    if failed_in := source_queue(message.headers):
        extra |= {SOURCE: failed_in, ERROR: str(message.headers.get(ERROR, ""))}
    return plain._replace(headers={**plain.headers, **extra})


def dead_letter_copy(
    message: AmqpDelivery, id_: str, queue: Declaration, error: str
) -> AmqpMessage:
    """Build a copy of a message as a dead letter of `queue`."""
    assert queue.dead_letter is not None
    plain = fresh_copy(message, id_, to=queue.dead_letter)
    return plain._replace(headers={**plain.headers, SOURCE: queue.name, ERROR: error})


def id_of(message: AmqpDelivery) -> str:
    """Return the AMQP message's id in a form that can be embedded in a receipt.

    An id that is not valid in a receipt is replaced by its hash. A message without an id gets a
    random one.
    """
    if not message.id:
        return f"unnamed-{token_hex(10)}"
    if _VALID_ID.fullmatch(message.id):
        return message.id
    return f"named-{blake2b(message.id.encode(errors='surrogatepass'), digest_size=16).hexdigest()}"


@cache
def warn_missing_id(queue: str) -> None:
    """Warn, once per queue, that messages have no id, so their redeliveries cannot be
    recognised.
    """
    logger.warning(
        "queue %r receives messages without a message_id from another program. If a consumer "
        "loses its connection, such a message is processed twice and the attempt is not "
        "counted. Make the publisher set a message_id that is unique for each message.",
        queue,
    )


def copy_id_of(message: AmqpDelivery) -> str:
    """Return the `concord-copy` header, which tells copies of one message apart, or '' if another
    program published the message.
    """
    return str(message.headers.get(COPY, ""))


def needs_republish(message: AmqpDelivery) -> bool:
    """Return whether a message must be replaced by a fresh copy before it is processed.

    That is the case if the message is near RabbitMQ's delivery limit, because a copy starts with a
    new delivery count. It is also the case if the message was redelivered and has no id, because
    attempts are counted by id.
    """
    limit = topology.REPUBLISH_AFTER_DELIVERIES if message.id else 1
    return _deliveries(message) >= limit


def _deliveries(message: AmqpDelivery) -> int:
    return int(message.headers.get("x-delivery-count", 0))


def source_queue(headers: Mapping[str, Any]) -> str:
    """Return the queue that a dead letter failed in, whether Concord or the broker moved it."""
    if SOURCE in headers:
        return str(headers[SOURCE])
    for death in headers.get("x-death") or ():
        # The broker's name may start with the store's prefix.
        if queue := str(death.get("queue", "")).partition(topology.queue_name(""))[2]:
            return queue
    return ""


def to_reserved(unacked: UnackedMessage, start: AttemptStart, *, receipt: str) -> ReservedMessage:
    """Convert an AMQP message to a `ReservedMessage`."""
    message = unacked.message
    headers = message.headers
    is_unsure = start.earlier is EarlierStart.POSSIBLE and start.attempts == 1
    may_be_unmarked_copy = start.attempts > 1 and not is_foreign(message)
    return ReservedMessage(
        unacked.id,
        receipt,
        start.attempts,
        message.body,
        str(headers.get(HEADERS, "{}")),
        # Another program's message has no timestamp, so use the time of its arrival.
        int(headers.get(AT, _now_us())),
        suspect=start.suspect,
        source=source_queue(headers),
        error=start.error or str(headers.get(ERROR, "")),
        key=unacked.id if start.earlier is EarlierStart.CONTINUED else unacked.key,
        may_have_committed=is_unsure,
        original_key=_foreign_key(message, unacked.id) if may_be_unmarked_copy else "",
    )


def seq_of(unacked: UnackedMessage) -> int:
    """Return the hash that stands in for a sequence number. Only `exact_copy` preserves it."""
    identity = f"{unacked.key} {copy_id_of(unacked.message)}"
    return int.from_bytes(blake2b(identity.encode(), digest_size=7).digest())


def to_scanned(unacked: UnackedMessage) -> ScannedMessage:
    """Convert an AMQP message to a `ScannedMessage`."""
    headers = unacked.message.headers
    at, error = int(headers.get(AT, 0)), str(headers.get(ERROR, ""))
    return ScannedMessage(seq_of(unacked), unacked.id, False, at, source_queue(headers), error)


def to_peeked(unacked: UnackedMessage) -> PeekedMessage:
    """Convert an AMQP message to a `PeekedMessage`, which may still be encrypted."""
    scanned, raw = to_scanned(unacked), unacked.message.body
    text = raw if isinstance(raw, str) else raw.decode(errors="backslashreplace")
    try:
        body = decode_for_peek(text)
        headers = typed_values.unwrap(json.loads(unacked.message.headers.get(HEADERS, "{}")))
    except TypeError, ValueError:  # another program's message
        body, headers = text, {}
    return PeekedMessage(
        id=unacked.id,
        state=MessageState.READY,
        body=body,
        headers=headers,
        attempts=0,
        priority=0,
        group=None,
        published_at=from_us(scanned.published_us),
        source=scanned.source or None,
        error=scanned.error or None,
    )


def _now_us() -> int:
    return clock.time_ns() // 1000
