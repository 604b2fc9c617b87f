"""Reads a message's arguments for display. It runs no deserializer of Celery's."""

import json
from typing import Any, NamedTuple

from coordination.celery_outbox.tables import CeleryMessage
from coordination.exceptions import DecryptionFailed


class CallArguments(NamedTuple):
    """The unmasked arguments of a task."""

    args: Any
    kwargs: Any


def read_arguments(row: CeleryMessage) -> CallArguments | None:
    """Return the arguments if they are stored as uncompressed JSON, and can be decrypted.

    The headers `argsrepr` and `kwargsrepr` are no substitute: their secrets cannot be recognized.
    """
    from coordination.celery_outbox import payloads  # it imports Celery

    if row.payload is None:
        return None
    try:
        message = payloads.from_payload(row.payload, row.pk)
        is_json = message.options.get("content_type") == "application/json"
        body = json.loads(message.body) if is_json and not message.headers.get("compression") else 0
    except (DecryptionFailed, ValueError, TypeError, RecursionError):
        return None
    match body:
        case [args, kwargs, _] | {"args": args, "kwargs": kwargs}:  # protocols 2 and 1
            return CallArguments(args, kwargs)
    return None
