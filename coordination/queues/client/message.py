"""`Message`, and the validation and encoding of messages before they are sent to a store."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any

from coordination import conf
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.kernel import durations, names, suggestions
from coordination.kernel.iterables import list_of
from coordination.kernel.json_values import (
    BODY_SETTING,
    CHARACTER_BYTES_MAX,
    json_arguments,
    json_value,
)
from coordination.kernel.reprs import short_repr
from coordination.kernel.timestamps import to_us
from coordination.queues.core.types import (
    BATCH_BYTES_MAX,
    BATCH_MAX,
    PRIORITY_MAX,
    Capability,
    OutgoingMessage,
)
from coordination.runtime import clock

logger = logging.getLogger(__name__)

HEADERS_BYTES_MAX = 16 * 1024
DELAY_MS_MAX = 366 * 86_400_000


@dataclass(frozen=True, slots=True)
class Message:
    """A body with the options of `Queue.publish`, for `publish_many`."""

    body: Any
    headers: Mapping[str, Any] | None = None
    priority: int = 0
    delay: durations.Seconds = 0
    eta: datetime | None = None
    group: names.Name | None = None
    dedup_id: names.Name | None = None
    expires: durations.Seconds | None = None


OPTIONS = tuple(each.name for each in fields(Message))[1:]


def build_message(body: Any, options: Mapping[str, Any]) -> Message:
    """Build a `Message` from the arguments of `publish`. Raises InvalidArgument for unknown
    options.
    """
    if isinstance(body, Message):
        raise InvalidArgument(
            "publish() takes a body and keyword options, not a Message. Pass a list of Message "
            "objects to publish_many()."
        )
    for option in options:
        if option not in OPTIONS:
            raise InvalidArgument(suggestions.unknown_message("option", option, OPTIONS))
    return Message(body, **options)


def to_message_list(messages: Iterable[Any]) -> list[Any]:
    """Return the argument of `publish_many` as a list.

    Raises InvalidArgument if the argument is a str, bytes or dict instead of a list, or has too
    many messages.
    """
    if isinstance(messages, str | bytes | Mapping):  # each item would become a message
        raise InvalidArgument(
            f"publish_many takes a list of messages, not {short_repr(messages)}. Wrap it in a "
            "list, or call publish()."
        )
    return list_of(messages, what="messages", count_max=BATCH_MAX)


def check_batch_bytes(batch: Sequence[OutgoingMessage]) -> None:
    """Raise InvalidArgument if a batch is too large in total. A single message is always
    accepted.
    """
    if len(batch) < 2:
        return
    if sum(len(each.body) for each in batch) * CHARACTER_BYTES_MAX <= BATCH_BYTES_MAX:
        return
    size = sum(len(each.body.encode()) for each in batch)
    if size > BATCH_BYTES_MAX:
        raise InvalidArgument(
            f"These {len(batch)} messages take {size} bytes as JSON, but the limit for one call "
            f"is {BATCH_BYTES_MAX}. Publish them in several calls."
        )


def message_ids(op: str, count: int) -> list[str]:
    """Return the ids for the `count` messages of one publish call.

    They are derived from the call's op id, `op`, so a retry gets the same ids.
    """
    return [op] if count == 1 else [f"{op}-{number}" for number in range(count)]


def encode_message(
    message: Message, id_: str, *, queue: str, store: str, capabilities: frozenset[Capability]
) -> OutgoingMessage:
    """Validate a message and encode it for the store.

    Args:
        message: the caller's message.
        id_: the id to give it.
        queue: the queue's name, for error messages.
        store: the store's alias, for error messages.
        capabilities: the features that the store supports.

    Raises InvalidArgument or InvalidName, and NotSupportedByStore for an unsupported option.
    """
    _check_supported(message, capabilities, store=store)
    encoded = OutgoingMessage(
        id=id_,
        body=_body(message.body, queue=queue),
        headers=_headers(message.headers, queue=queue),
        priority=_priority(message.priority),
        delay_ms=_delay_ms(message),
        due_us=_due_us(message.eta),
        expires_ms=0 if message.expires is None else _expires_ms(message.expires),
        group=_optional_name(message.group, what="group"),
        dedup=_optional_name(message.dedup_id, what="dedup_id"),
    )
    if encoded.group and (encoded.delay_ms or encoded.due_us > clock.time_ms() * 1000):
        _warn_of_delayed_group(queue)
    return encoded


@lru_cache(maxsize=1_000)  # once for each queue
def _warn_of_delayed_group(queue: str) -> None:
    logger.warning(
        "A message for queue %r has both a group and a delay or eta. A group is delivered in the "
        "order of publication, so its later messages wait until this one is due. To let them pass, "
        "publish the delayed message in another group or in none.",
        queue,
    )


def encode_body(body: Any, id_: str, *, queue: str) -> OutgoingMessage:
    """Encode a message that is only a body, without headers or other publishing options.

    Raises InvalidArgument for an invalid body.
    """
    return OutgoingMessage(id=id_, body=_body(body, queue=queue), headers="{}")


def _body(body: Any, *, queue: str) -> str:
    limit = conf.current().queues.body_bytes_max
    what = f"a message for queue {queue!r}"
    return json_value(body, what=what, bytes_max=limit, setting=BODY_SETTING, typed=True)


def _check_supported(message: Message, capabilities: frozenset[Capability], *, store: str) -> None:
    requested = {
        Capability.PRIORITY: message.priority != 0,
        Capability.DELAY: message.delay != 0 or message.eta is not None,
        Capability.GROUPS: message.group is not None,
        Capability.DEDUP: message.dedup_id is not None,
        Capability.EXPIRY: message.expires is not None,
    }
    for capability, is_used in requested.items():
        if is_used and capability not in capabilities:
            raise NotSupportedByStore(
                f"Store {store!r} does not support the message option {capability}, so nothing "
                "was published. Omit the option, or use another store.",
                store=store,
            )


def _headers(headers: object, *, queue: str) -> str:
    if headers is None:
        return "{}"
    if not isinstance(headers, Mapping) or not all(isinstance(key, str) for key in headers):
        raise InvalidArgument(f"headers must be a dict with str keys, not {short_repr(headers)}.")
    what = f"headers of a message for queue {queue!r}"
    return json_arguments(headers, what=what, bytes_max=HEADERS_BYTES_MAX, typed=True)


def _priority(priority: object) -> int:
    is_int = isinstance(priority, int) and not isinstance(priority, bool)
    if not isinstance(priority, int) or not is_int or not 0 <= priority <= PRIORITY_MAX:
        raise InvalidArgument(
            f"priority must be an int from 0 (lowest) to {PRIORITY_MAX} (highest), not "
            f"{short_repr(priority, 40)}."
        )
    return int(priority)  # not every client library can send an IntEnum


def _delay_ms(message: Message) -> int:
    delay_ms = to_delay_ms(message.delay)
    if delay_ms and message.eta is not None:
        raise InvalidArgument("Pass either delay or eta, not both.")
    return delay_ms


def to_delay_ms(delay: object) -> int:
    """Convert a delay to milliseconds. Raises InvalidArgument if it is invalid or over a year."""
    return _check_max_delay(durations.to_ms(delay, what="delay", zero=True), what="delay")


def _due_us(eta: object) -> int:
    if eta is None:
        return 0
    if not isinstance(eta, datetime) or eta.tzinfo is None:
        raise InvalidArgument(f"eta must be a datetime with a time zone, not {short_repr(eta)}.")
    _check_max_delay((eta - datetime.now(UTC)) // timedelta(milliseconds=1), what="eta")
    return max(0, to_us(clock.to_real(eta)))


def _expires_ms(expires: object) -> int:
    return _check_max_delay(durations.to_ms(expires, what="expires"), what="expires")


def _check_max_delay(ahead_ms: int, *, what: str) -> int:
    if ahead_ms > DELAY_MS_MAX:
        raise InvalidArgument(
            f"{what} must be at most {DELAY_MS_MAX // 86_400_000} days in the future."
        )
    return ahead_ms


def _optional_name(value: object, *, what: str) -> str:
    return "" if value is None else names.validate_name(value, what=what)
