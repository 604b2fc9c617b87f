"""Reads the calls of tasks from a Celery message.

A stored body is only ever parsed as JSON, whatever its content type. A project's decoder may
unpickle, import or query, so it runs only on a message that this process has just encoded.
"""

import json
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from kombu import compression, serialization

from coordination.connections import celery_json
from coordination.connections.celery_messages import EncodedMessage

SUCCESSORS_HEADER: Final = "concord_successors"
"""The name and id of each successor, in a stored message whose body may not be JSON."""
_KOMBUS_COMPRESSIONS: Final = frozenset(
    f"application/{name}" for name in ("x-gzip", "x-bz2", "x-brotli", "x-lzma", "zstd")
)


class DecodedCall(NamedTuple):
    """One call of a task. Its arguments are None if they are unreadable."""

    name: str
    task_id: str
    args: list[Any] | None = None
    kwargs: dict[str, Any] | None = None


class JsonCall(NamedTuple):
    """The "args" and the "kwargs" of a message."""

    plain: dict[str, Any]
    typed: dict[str, Any]
    """With kombu's standard types, such as dates, as the task gets them."""
    options: dict[str, Any]
    """The chain, the chord and the links, among others."""


def read_json_call(message: EncodedMessage) -> JsonCall | None:
    """Return the arguments of a stored message, or None unless its body is JSON."""
    try:
        text = _uncompressed(message)
        bodies = [json.loads(text), celery_json.parse_stored(text)]
    except Exception:  # noqa: BLE001 - each codec has errors of its own
        return None
    calls = []
    for body in bodies:
        match body:
            # Protocols 2 and 1.
            case [args, kwargs, options] | ({"args": args, "kwargs": kwargs} as options):
                calls.append({"args": args, "kwargs": kwargs})
    if not calls:
        return None
    plain, typed = calls
    return JsonCall(plain, typed, options if isinstance(options, dict) else {})


def leave_chord(options: dict[str, Any]) -> None:
    """Make a request, and the rest of its chain, no part of a chord."""
    options.pop("chord", None)
    for step in options.get("chain") or ():
        _leave_chord_in(step)


def _leave_chord_in(canvas: Any) -> None:
    match canvas:
        case [*members]:
            for member in members:
                _leave_chord_in(member)
        case {"options": dict(options), "kwargs": dict(parts)}:
            leave_chord(options)
            # A later chord's header reports to its own body.
            kind = canvas.get("subtask_type")
            _leave_chord_in(kind and parts.get("body" if kind == "chord" else "tasks"))


def read_calls(name: str, message: EncodedMessage) -> list[DecodedCall]:
    """Return the message's own call, and then those that follow it in a chain or a chord."""
    match _decode(message):
        case [args, kwargs, dict(embedded)]:
            pass
        case {"args": args, "kwargs": kwargs} as embedded:  # protocol 1
            pass
        case _:
            noted = message.headers.get(SUCCESSORS_HEADER) or ()
            return [DecodedCall(name, message.task_id), *(DecodedCall(*call) for call in noted)]
    return [DecodedCall(name, message.task_id, list(args), kwargs), *successors(embedded)]


def _decode(message: EncodedMessage) -> Any:
    """Return the body, or None. A stored body is decoded only if it is JSON."""
    kind, encoding = message.options["content_type"], message.options["content_encoding"]
    try:
        if message.uncompressed:  # this process has encoded it
            return serialization.loads(message.uncompressed, kind, encoding, accept=[kind])
        return celery_json.parse_stored(_uncompressed(message))
    except Exception:  # noqa: BLE001 - each codec has errors of its own
        return None


def _uncompressed(message: EncodedMessage) -> bytes:
    if not (method := message.headers.get("compression")):
        return message.body
    if method not in _KOMBUS_COMPRESSIONS:
        raise ValueError(f"{method} is the project's own codec.")
    return bytes(compression.decompress(message.body, method))


def successors(options: Any) -> Iterator[DecodedCall]:
    """Yield the calls in the "chain" and the "chord" of a request, or of a signature's options."""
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
            yield from successors(options)
