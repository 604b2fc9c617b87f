"""Turns a call of a unique task into the key under which equal calls find each other."""

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from hashlib import sha256
from typing import Any, Final

from coordination.django_tasks.core.unique_rules import (
    NOT_DEFERRED,
    JoinWindow,
    Urgency,
    join_window,
)
from coordination.django_tasks.message_body import ENCODED, TaskCall
from coordination.exceptions import InvalidName
from coordination.kernel.name_templates import NameTemplate
from coordination.security import encryption

_FIXED_NONCE: Final = bytes(12)
"""Equal keys must have equal digests. AES-GCM-SIV reveals only that if a nonce is reused."""


def key_digest(
    template: NameTemplate, call: TaskCall, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> str:
    """Return the digest of a call's key, task, backend, queue and tenants.

    Raises TypeError or InvalidName if the arguments do not fit the template.
    """
    path = call["task"].removesuffix(ENCODED)
    try:
        key = template.format(args, kwargs)
    except (AttributeError, LookupError, TypeError) as error:
        kind = TypeError if isinstance(error, TypeError) else InvalidName
        raise kind(
            f"The arguments of task {path} do not fit its unique key {template.text!r} "
            f"({type(error).__name__}: {error}). Pass a value for each field, or correct the key."
        ) from None
    scope = [path, call["backend"], call["queue"], call.get("tenants"), key]
    data = json.dumps(scope, sort_keys=True).encode()
    if (key_id := encryption.current_key_id()) is not None:
        # A plain hash would confirm a guess of an encrypted argument.
        data = encryption.cipher(key_id).encrypt(_FIXED_NONCE, data, b"task:unique")
    return sha256(data).hexdigest()


def urgency_of(call: TaskCall) -> Urgency:
    """Return the due time and the priority that a call asks for."""
    due_ms = _parse_ms(call["run_after"]) if call["run_after"] else NOT_DEFERRED
    return Urgency(due_ms=max(due_ms, NOT_DEFERRED), priority=call["priority"])


def window_of(call: TaskCall) -> JoinWindow:
    """Return the window of the tasks that may stand in for a call."""
    return join_window(urgency_of(call), now_ms=_parse_ms(call["enqueued_at"]))


def _parse_ms(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp() * 1000)
