"""Finds, without I/O, the options of a message that its transport cannot encode."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from amqp import Message
from amqp import serialization as amqp_serialization
from kombu import Queue
from kombu.entity import maybe_delivery_mode
from kombu.exceptions import EncodeError
from kombu.utils import json

SENDERS_OPTIONS: Final = ("retry", "retry_policy", "timeout", "confirm_timeout", "mandatory")
"""The options of kombu's `publish()` that are no part of the message."""
FRAME_BYTES: Final = 131_072
"""RabbitMQ's default `frame_max`. A message's headers and properties must fit into one frame."""
_FRAME_OVERHEAD: Final = 22
"""The frame's envelope, and the class, the body's size and the flags before the properties."""
_NONE_OVERHEAD: Final = 2
"""The length of a header's name, and the type of its value."""
_TEXT_OVERHEAD: Final = _NONE_OVERHEAD + 4
_SHORT_BYTES: Final = 255
_ROUTE: Final = ("exchange", "routing_key")
"""These travel in another frame than the properties."""
_AMQP_FIELDS: Final[Mapping[str, str]] = {
    "exchange": "s",
    "routing_key": "s",
    **{name.removeprefix("application_"): code for name, code in Message.PROPERTIES},
}
"""py-amqp's code for the type of each option that it sends."""
_AMQP_RULES: Final = {
    "s": "AMQP needs a string of at most 255 bytes",
    "o": "AMQP needs an integer from 0 to 255",
    "L": "AMQP needs an integer that is not negative",
    "F": "AMQP takes only strings, numbers, datetimes, lists and dicts, so convert it with str()",
}
_JSON_RULE: Final = "the broker gets it as JSON, so convert it with str()"


def check(options: Mapping[str, Any], driver_type: str, *, frame_bytes: int = FRAME_BYTES) -> int:
    """Return about how many bytes these options of kombu's `publish()` take in a message.

    Raises the transport's own error, as Celery would, with a note that names the option. Raises
    EncodeError for headers that exceed a frame, at which RabbitMQ would close the connection.
    """
    if driver_type == "memory":  # which keeps the objects
        return 0
    values = _as_sent(options)
    if driver_type == "amqp":
        return _check_amqp(values, frame_bytes)
    values.pop("declare", None)
    try:
        return len(json.dumps(values))
    except Exception as error:
        name = _first_to_fail(values, json.dumps)
        error.add_note(_note(name, values.get(name), json.dumps, _JSON_RULE))
        raise


def _as_sent(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options after the conversions of kombu's `Producer.publish`."""
    values = dict(options)
    for name in SENDERS_OPTIONS:
        values.pop(name, None)
    values["exchange"] = getattr(values.get("exchange"), "name", values.get("exchange"))
    values["delivery_mode"] = maybe_delivery_mode(values.get("delivery_mode"))
    if (expiration_s := values.get("expiration")) is not None:
        values["expiration"] = str(int(expiration_s * 1000))
    if isinstance(reply_to := values.get("reply_to"), Queue):
        values["reply_to"] = reply_to.name
    return values


def _check_amqp(values: Mapping[str, Any], frame_bytes: int) -> int:
    size, other_headers = _measure_plain_headers(values.get("headers") or {})
    values = {**values, "headers": other_headers}
    for name, code in _AMQP_FIELDS.items():
        if (value := values.get(name)) is not None:
            field_size = _amqp_size(name, code, value)
            size += 0 if name in _ROUTE else field_size
    for entity in values.get("declare") or ():
        _amqp_size("queue", "s", entity.name)
    if size + _FRAME_OVERHEAD > frame_bytes:
        raise EncodeError(
            f"The message's headers have {size:,} bytes, but must fit into RabbitMQ's frame of "
            f"{frame_bytes:,}. Pass large values as arguments of the task."
        )
    return size


def _measure_plain_headers(headers: Mapping[Any, Any]) -> tuple[int, dict[Any, Any]]:
    """Return the bytes of the headers that are None or ASCII text, and the other headers.

    These cannot fail. They are most of Celery's own, and encoding them would slow down each call.
    """
    size, others = 0, {}
    for name, value in headers.items():
        if not _is_short_text(name):
            others[name] = value
        elif value is None:
            size += len(name) + _NONE_OVERHEAD
        elif type(value) is str and value.isascii():
            size += len(name) + len(value) + _TEXT_OVERHEAD
        else:
            others[name] = value
    return size, others


def _is_short_text(value: object) -> bool:
    return type(value) is str and len(value) <= _SHORT_BYTES and value.isascii()


def _amqp_size(name: str, code: str, value: Any) -> int:
    if code == "s" and _is_short_text(value):
        return 1 + len(value)
    try:
        return len(_to_amqp(code, value))
    except Exception as error:
        error.add_note(_note(name, value, partial(_to_amqp, code), _AMQP_RULES[code]))
        raise


def _to_amqp(code: str, value: Any) -> Any:
    return amqp_serialization.dumps(code, (value,))


def _note(option: str, value: Any, encode: Callable[[Any], object], rule: str) -> str:
    """Name the option or the header, but not its value, which may be a secret."""
    if option == "headers":
        return f"The header {_first_to_fail(value, encode)!r:.80} cannot be sent: {rule}."
    shown = "task_id" if option == "correlation_id" else option
    return f"The option {shown!r} cannot be sent: {rule}."


def _first_to_fail(values: Mapping[str, Any], encode: Callable[[Any], object]) -> str:
    for name, value in values.items():
        try:
            encode({name: value})
        except Exception:  # noqa: BLE001 - an encoder may call the project's code
            return name
    return ""
