"""Reads a message's arguments for display. It decodes no body that is not JSON."""

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coordination.celery_outbox import stored_failures
from coordination.exceptions import DecryptionFailed
from coordination.security.redaction import redact, shown_as

if TYPE_CHECKING:
    from coordination.celery_outbox.stored_calls import StoredCall

_to_json: Final = json.JSONEncoder(ensure_ascii=False).encode


class CallArguments(NamedTuple):
    """The unmasked arguments of a task. Each is JSON, a `HiddenValue`, or Celery's text for it."""

    args: Any
    kwargs: Any


def read_call(row: Any) -> StoredCall | None:
    """Return the call in a row's `payload`, if it has one that can be decrypted."""
    from coordination.celery_outbox import payloads, stored_calls  # these import Celery

    if "call" not in vars(row):  # the row's arguments and its error both need it
        row.call = None
        if row.payload is not None:
            with suppress(DecryptionFailed, ValueError, TypeError, RecursionError):
                row.call = stored_calls.read(row.task, payloads.from_payload(row.payload, row.id))
    call: StoredCall | None = row.call
    return call


def decoded_size(row: Any, bytes_max: int) -> int:
    """Return how many bytes `read_call` would parse. Stop counting above `bytes_max`."""
    # These import Celery.
    from coordination.celery_outbox import payloads
    from coordination.connections.celery import calls as celery_calls

    if row.payload is None:
        return 0
    with suppress(DecryptionFailed, ValueError, TypeError, RecursionError):
        message = payloads.from_payload(row.payload, row.id)
        headers_size = len(row.payload) - len(message.body)
        return headers_size + celery_calls.decoded_size(message, bytes_max)
    return len(row.payload)


def read_arguments(row: Any) -> CallArguments | None:
    """Return a row's arguments. If its payload was deleted for its secrets, they are masked."""
    if (call := read_call(row)) is None:
        masked = remaining_arguments(row)
        return CallArguments(*masked) if masked else None
    if len(call.real) < len(CallArguments._fields):
        return None
    values = {
        name: shown_as(call.shown[name], real, has_substitute=name in call.substituted)
        for name, real in call.real.items()
    }
    return CallArguments(**values)


def remaining_arguments(row: Any) -> list[Any] | None:
    """Return the masked args and kwargs of a row whose payload was deleted for its secrets."""
    if row.payload is None and row.failure is not None:
        with suppress(DecryptionFailed, ValueError, TypeError):
            return stored_failures.from_column(row.failure, row.id).arguments
    return None


def undecoded_type(row: Any) -> str | None:
    """Return the content type of a row's body, if only the project's own code could decode it."""
    # These import Celery.
    from coordination.celery_outbox import payloads
    from coordination.connections.celery import calls as celery_calls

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
