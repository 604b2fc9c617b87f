"""Reads the calls of tasks from a Celery message."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from kombu import compression, serialization
from kombu.utils import json

from coordination.connections.celery_messages import EncodedMessage


class DecodedCall(NamedTuple):
    """One call of a task. Its arguments are None if they are unreadable."""

    name: str
    task_id: str
    args: list[Any] | None = None
    kwargs: dict[str, Any] | None = None


def read_calls(name: str, message: EncodedMessage) -> list[DecodedCall]:
    """Return the message's own call, and then those that follow it in a chain or a chord."""
    match _decode(message):
        case [args, kwargs, dict(embedded)]:
            pass
        case {"args": args, "kwargs": kwargs} as embedded:  # protocol 1
            pass
        case _:
            return [DecodedCall(name, message.task_id)]
    return [DecodedCall(name, message.task_id, list(args), kwargs), *_successors(embedded)]


def _decode(message: EncodedMessage) -> Any:
    """Return the body, or None. A stored body is decoded only if it is JSON."""
    kind, encoding = message.options["content_type"], message.options["content_encoding"]
    try:
        if message.uncompressed:  # this process has encoded it
            return serialization.loads(message.uncompressed, kind, encoding, accept=[kind])
        if kind != "application/json":
            return None
        method = message.headers.get("compression")
        return json.loads(compression.decompress(message.body, method) if method else message.body)
    except Exception:  # noqa: BLE001 - each codec has errors of its own
        return None


def _successors(options: Any) -> Iterator[DecodedCall]:
    # A link is left out, because the members of a group share it, and another may still call it.
    yield from _calls_in((options.get("chain") or [])[::-1])
    yield from _calls_in(options.get("chord"))


def _calls_in(canvas: Any) -> Iterator[DecodedCall]:
    match canvas:
        case [*members]:
            for member in members:
                yield from _calls_in(member)
        case {"subtask_type": "chain" | "group" | "chord", "kwargs": dict(parts)}:
            yield from _calls_in([parts.get(key) for key in ("tasks", "header", "body")])
        case {"task": name, "args": args, "kwargs": kwargs, "options": dict(options)}:
            if task_id := options.get("task_id"):
                yield DecodedCall(name, task_id, list(args), kwargs)
            yield from _successors(options)
