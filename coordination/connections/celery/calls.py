"""Reads the calls of tasks from a Celery message.

A stored body is only ever parsed as JSON, whatever its content type. A project's decoder may
unpickle, import or query, so it runs only on a message that this process has just encoded or run.
"""

import inspect
import json
from collections.abc import Iterator
from contextlib import suppress
from traceback import walk_stack
from typing import Any, Final, NamedTuple

from kombu import serialization

from coordination.connections.celery import json as celery_json
from coordination.connections.celery.messages import EncodedMessage
from coordination.kernel.decompression import TooLarge, decompress

SUCCESSORS_HEADER: Final = "concord_successors"
"""The name and id of each successor, in a stored message whose body may not be JSON."""
DECOMPRESSED_BYTES_MAX: Final = 16 * 1024 * 1024
"""A stored body that expands beyond this is left to a worker, like a body that is not JSON."""
_KOMBUS_COMPRESSIONS: Final = {
    "application/x-gzip": "zlib",
    "application/x-bz2": "bz2",
    "application/x-brotli": "brotli",
    "application/x-lzma": "lzma",
    "application/zstd": "zstd",
}
_POOL_ENTRIES: Final = ("fast_trace_task", "trace_task_ret")
"""The functions of `celery.app.trace` that decode a message's body and run its task."""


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


def decoded_size(message: EncodedMessage, bytes_max: int) -> int:
    """Return the size of a stored body as it would be parsed. Stop counting above `bytes_max`."""
    try:
        return len(_uncompressed(message, bytes_max))
    except TooLarge:
        return bytes_max + 1
    except Exception:  # noqa: BLE001 - each codec has errors of its own
        return len(message.body)


def delivered_call(task_id: str) -> dict[str, Any]:
    """Return the "args", "kwargs" and successors of the running task, as its message has them.

    The request shares its objects with the task, which may change them. Celery's own stack frame
    still has the encoded body, so a task that succeeds pays for no copy. The result is empty if no
    frame has it, as with protocol 1.
    """
    for frame, _line in walk_stack(inspect.currentframe()):
        if frame.f_code.co_name not in _POOL_ENTRIES:
            continue
        given = frame.f_locals
        if given.get("uuid") == task_id and given.get("content_type"):
            with suppress(Exception):  # the project's decoder may need a database that is down
                kind, encoding = given["content_type"], given["content_encoding"]
                args, kwargs, embedded = serialization.loads(
                    given["body"], kind, encoding, accept=[kind]
                )
                return {**(embedded or {}), "args": args, "kwargs": kwargs}
    return {}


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


def _uncompressed(message: EncodedMessage, bytes_max: int = DECOMPRESSED_BYTES_MAX) -> bytes:
    if not (method := message.headers.get("compression")):
        return message.body
    if method not in _KOMBUS_COMPRESSIONS:
        raise ValueError(f"{method} is the project's own codec.")
    return decompress(message.body, _KOMBUS_COMPRESSIONS[method], bytes_max=bytes_max)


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
