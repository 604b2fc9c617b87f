"""Reads a message's arguments for display. It decodes no body that is not JSON."""

import json
from typing import Any, Final, NamedTuple

from coordination.exceptions import DecryptionFailed
from coordination.security.redaction import HiddenValue, redact

_to_json: Final = json.JSONEncoder(ensure_ascii=False).encode


class CallArguments(NamedTuple):
    """The unmasked arguments of a task. Each is JSON, a `HiddenValue`, or Celery's text for it."""

    args: Any
    kwargs: Any


def read_arguments(row: Any) -> CallArguments | None:
    """Return the arguments in a row's `payload`, if it has one that can be decrypted."""
    # These import Celery.
    from coordination.celery_outbox import hidden_arguments, payloads
    from coordination.connections import celery_calls

    if row.payload is None:
        return None
    try:
        message = payloads.from_payload(row.payload, row.id)
        headers = message.headers
        if (call := celery_calls.read_json_call(message)) is None:
            texts = hidden_arguments.texts(headers)
            return CallArguments(**texts) if len(texts) == len(CallArguments._fields) else None
        shown = hidden_arguments.substitutes(headers, call.typed)
        values = {}
        for name, real in call.plain.items():
            visible = shown[name] if name in shown else hidden_arguments.without_hidden(real)
            values[name] = real if visible == real else HiddenValue(shown=visible, real=real)
    except DecryptionFailed, ValueError, TypeError, RecursionError:
        return None
    return CallArguments(**values)


def undecoded_type(row: Any) -> str | None:
    """Return the content type of a row's body, if only the project's own code could decode it."""
    # These import Celery.
    from coordination.celery_outbox import payloads
    from coordination.connections import celery_calls

    try:
        message = payloads.from_payload(row.payload or b"", row.id)
    except DecryptionFailed, ValueError, TypeError:
        return None
    if celery_calls.read_json_call(message) is not None:
        return None
    return ", ".join(filter(None, [message.content_type, message.headers.get("compression")]))


def masked_line(row: Any) -> str | None:
    """Return a text such as `7, to="ann"`, which a viewer may see and search, or None."""
    if (arguments := read_arguments(row)) is None:
        return None
    args, kwargs = redact(arguments.args), redact(arguments.kwargs)
    parts = list(map(_to_json, args)) if isinstance(args, list) else _unless_empty(args)
    if isinstance(kwargs, dict):
        parts += (f"{key}={_to_json(value)}" for key, value in kwargs.items())
    else:
        parts += _unless_empty(kwargs)
    # A lone surrogate cannot be sent in a response.
    return ", ".join(parts).encode(errors="backslashreplace").decode()


def _unless_empty(text: object) -> list[str]:
    return [] if text in (None, "", "()", "[]", "{}") else [str(text)]
