"""Messages as RabbitMQ carries them: the body plain, everything else in headers of ours."""

import logging
import re
from collections.abc import Mapping
from functools import cache
from hashlib import blake2b
from secrets import token_hex
from typing import Any, NamedTuple

from coordination import clock
from coordination.connections.rabbitmq import Arrived, Channel, Envelope
from coordination.queues.stores import rabbitmq_topology as topology
from coordination.queues.types import Declaration, Outgoing, Taken

logger = logging.getLogger(__name__)

HEADERS, AT, SOURCE, ERROR = "concord-headers", "concord-at", "concord-source", "concord-error"
COPY = "concord-copy"
"""Tells a message that was published twice from one that was delivered twice."""
_KEPT = (HEADERS, AT)
_NAMED = re.compile(r"[!-~]{1,255}")


class Held(NamedTuple):
    """One delivery to this process."""

    channel: Channel
    message: Arrived
    id: str
    """`id_of` the message."""


def envelope(message: Outgoing, queue: Declaration) -> Envelope:
    """As it is published. Its time is by the publisher's clock: the server's is in seconds."""
    headers: dict[str, Any] = {AT: _now_us(), COPY: token_hex(6)}
    if message.headers != "{}":
        headers[HEADERS] = message.headers
    return Envelope(queue.name, message.id, message.body, headers)


def revived(message: Arrived, id_: str, *, to: str) -> Envelope:
    """The same message, as it was published, without what became of it."""
    headers = {word: message.headers[word] for word in _KEPT if word in message.headers}
    headers.setdefault(AT, _now_us())
    headers[COPY] = token_hex(6)
    return Envelope(to, id_, message.body, headers)


def copied(message: Arrived, id_: str, *, to: str, copy: str | None = None) -> Envelope:
    """The same message; a dead letter stays one. What the server wrote on it stays behind.

    `copy`: what to call it; None: it takes the place of this one.
    """
    plain = revived(message, id_, to=to)
    told = {COPY: copy_of(message) if copy is None else copy}
    if died_in := source(message.headers):
        told |= {SOURCE: died_in, ERROR: str(message.headers.get(ERROR, ""))}
    return plain._replace(headers={**plain.headers, **told})


def letter(message: Arrived, id_: str, queue: Declaration, error: str) -> Envelope:
    """The same message as a dead letter of `queue`."""
    assert queue.dead_letter is not None
    plain = revived(message, id_, to=queue.dead_letter)
    return plain._replace(headers={**plain.headers, SOURCE: queue.name, ERROR: error})


def id_of(message: Arrived) -> str:
    """Its own, as a receipt can hold it; made up for this delivery if another program gave none."""
    if not message.id:
        return f"unnamed-{token_hex(10)}"
    if _NAMED.fullmatch(message.id):
        return message.id
    return f"named-{blake2b(message.id.encode(errors='surrogatepass'), digest_size=16).hexdigest()}"


@cache
def tell_of_unnamed(queue: str) -> None:
    """Once of each queue: nothing on the server tells such a message from another like it."""
    logger.warning(
        "queue %r gets messages without a message_id from another program: one whose taker loses "
        "its connection is worked on twice, and that attempt is not counted. It should set one.",
        queue,
    )


def copy_of(message: Arrived) -> str:
    """Which publication of the message it is; empty: of somebody who has no word for it."""
    return str(message.headers.get(COPY, ""))


def is_worn(message: Arrived) -> bool:
    """Whether it is to be published anew: the server would soon make a dead letter of it, or it
    came again and has no id to count its attempts by.
    """
    most = topology.DELIVERIES_WORN if message.id else 1
    return int(message.headers.get("x-delivery-count", 0)) >= most


def source(headers: Mapping[str, Any]) -> str:
    """Of a dead letter: the queue it died in, also by the server's own word."""
    if SOURCE in headers:
        return str(headers[SOURCE])
    for death in headers.get("x-death") or ():
        queue = str(death.get("queue", ""))
        if queue.startswith(prefix := topology.queue_name("")):
            return queue.removeprefix(prefix)
    return ""


def taken(
    message: Arrived, id_: str, *, receipt: str, attempts: int, suspect: bool, error: str
) -> Taken:
    """As it is given to its taker."""
    headers = message.headers
    return Taken(
        id_,
        receipt,
        attempts,
        message.body,
        str(headers.get(HEADERS, "{}")),
        # Of another program's message it is not known: it came just now.
        int(headers.get(AT, _now_us())),
        suspect=suspect,
        source=source(headers),
        error=error or str(headers.get(ERROR, "")),
    )


def _now_us() -> int:
    return clock.time_ns() // 1000
