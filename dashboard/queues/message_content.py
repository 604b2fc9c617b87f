"""Masks secrets in the body, headers and error of a stored message."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any

from coordination.django_tasks import value_encoding
from coordination.django_tasks.message_tasks import task_in_body
from coordination.django_tasks.task_secrets import mask_call
from coordination.kernel.text_sanitizer import storable
from coordination.queues.core.types import PeekedMessage
from coordination.queues.stores.message_encryption import readable_error
from coordination.security.hidden_values import secrets_in
from coordination.security.redaction import redact, redact_text


def masked_message(message: PeekedMessage) -> PeekedMessage:
    """Return a copy of the message with its secrets masked, for display or export."""
    readable = readable_body(message.body)
    masked = masked_body(message.body)
    error = message.error
    if error:  # the worker has masked it too, but perhaps with another pattern or release
        error = secrets_in(readable, message.headers).mask(storable(readable_error(error)))
        error = mask_call(message.body).secrets.mask(error) if _is_task(message.body) else error
    return replace(
        message,
        body=message.body if masked == readable else masked,
        headers=redact(message.headers),
        error=error and redact_text(error),
    )


def masked_body(body: Any) -> Any:
    """Return a `readable_body` with its secrets masked, also those that a task gets by position."""
    masked = redact(readable_body(body))
    if not _is_task(body):
        return masked
    call = mask_call(body)
    return masked | {"args": call.args, "kwargs": call.kwargs}


def _is_task(body: Any) -> bool:
    return task_in_body(body) is not None


def masked_error(stored: str) -> str:
    """Return a message's error as the pages show it: decrypted, in plain words and masked."""
    return redact_text(storable(readable_error(stored)))


def readable_body(body: Any) -> Any:
    """Return a message's body, with its arguments decoded if it is a Django task.

    Decoding is needed because secrets are masked by their dict keys, and an encoded argument is a
    single JSON string.
    """
    if isinstance(body, dict) and "task" in body:
        with suppress(KeyError, TypeError, ValueError):  # another program's message
            return {name: value_encoding.decode(value) for name, value in body.items()}
    return body
