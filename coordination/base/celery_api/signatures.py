"""Validates Celery signatures that are stored to be sent later, or that arrive in a message.

A signature in a message is untrusted input, so only allowed tasks and options are accepted.
"""

from fnmatch import fnmatchcase
from typing import Any

from celery import Signature, current_app

from coordination import conf
from coordination.base.celery_api import callers, routing, task_messages
from coordination.base.celery_api.default_routes import TASK_PREFIX
from coordination.exceptions import InvalidArgument
from coordination.kernel.json_values import json_arguments
from coordination.kernel.reprs import short_repr

ARGUMENTS_BYTES_MAX = 64 * 1024
PARTS = frozenset({"task", "args", "kwargs", "immutable"})
OPTIONS = frozenset({"queue", "priority", "countdown", "expires"})


def to_payload(signature: Signature[Any], *results: object, what: str) -> dict[str, Any]:
    """Validate a Celery signature and return it as a dict, to be stored with `typed_values.wrap`.

    `results` are placeholders for the values that will be prepended to the task's arguments when
    the signature is sent. Raises InvalidArgument if the signature cannot be serialized as JSON, has
    no broker or queue to go to, or has arguments that its registered task does not accept. These
    checks run now because there is no caller to report an error to when the task is sent.
    """
    payload = dict(signature)
    payload.pop("chord_size", None)
    if signature["task"].startswith(TASK_PREFIX):
        # `routing.send_signature` encrypts the arguments again, with the key of that time.
        call = task_messages.decrypt_arguments(payload["task"], payload["args"], payload["kwargs"])
        payload |= {"args": call.args, "kwargs": call.kwargs}
    json_arguments(payload, what=what, typed=True)
    routing.require_routable(payload, what=what)
    task: Any = current_app.tasks.get(signature["task"])
    if task is None or not task.typing or signature.get("subtask_type"):
        return payload
    prepended = () if signature["immutable"] else results
    try:
        task.__header__(*prepended, *payload["args"], **payload["kwargs"])
    except TypeError as error:
        raise InvalidArgument(
            f"{what} has arguments that its task does not accept: {error}."
        ) from error
    return payload


def parse_allowed(payload: object, *, what: str = "then") -> Signature[Any]:
    """Parse an untrusted Celery signature, which must name a single allowed task.

    Raises InvalidArgument if the CONTINUATIONS setting does not allow the task, or if the signature
    has unsupported fields. Chains, chords and links are rejected because they could start other
    tasks. Raises NotPermitted if the task is outside the caller's scope.
    """
    task = payload.get("task") if isinstance(payload, dict) else None
    patterns = conf.current().continuations
    if not isinstance(task, str) or not any(fnmatchcase(task, pattern) for pattern in patterns):
        raise InvalidArgument(
            f"The argument {what!r} names task {short_repr(task, 100)}, which "
            "COORDINATION['CONTINUATIONS'] does not allow. To allow the task, add its name to "
            "that setting."
        )
    assert isinstance(payload, dict)
    callers.require_callback(task, payload)
    parts = {part: value for part, value in payload.items() if value}
    options = parts.pop("options", {})
    if not isinstance(options, dict):
        raise InvalidArgument(
            f"The options of the Celery signature {what!r} must be a mapping, not "
            f"{short_repr(options)}."
        )
    unknown = {*set(parts) - PARTS, *set(options) - OPTIONS}
    if unknown:
        raise InvalidArgument(
            f"The Celery signature {what!r} may contain only {', '.join(sorted(PARTS))} and the "
            f"options {', '.join(sorted(OPTIONS))}; not {', '.join(sorted(map(repr, unknown)))}."
        )
    _check_values(parts, options, what=what)
    return Signature(**parts, options=options)


def _check_values(parts: dict[str, Any], options: dict[str, Any], *, what: str) -> None:
    for part, kind, expected in (
        ("args", list | tuple, "a list"),
        ("kwargs", dict, "a dict"),
        ("immutable", bool, "true or false"),
    ):
        if part in parts and not isinstance(parts[part], kind):
            raise InvalidArgument(
                f"The field {part!r} of the Celery signature {what!r} must be {expected}, not "
                f"{short_repr(parts[part])}."
            )
    if not isinstance(options.get("queue", ""), str):
        raise InvalidArgument(
            f"The queue of the Celery signature {what!r} must be a str, not "
            f"{short_repr(options['queue'])}."
        )
    for option in ("priority", "countdown", "expires"):
        value = options.get(option, 0)
        if not isinstance(value, int | float) or isinstance(value, bool) or not value >= 0:
            raise InvalidArgument(
                f"The option {option!r} of the Celery signature {what!r} must be a number of 0 or "
                f"more, not {short_repr(value)}."
            )
    arguments = {"args": list(parts.get("args", ())), "kwargs": dict(parts.get("kwargs", {}))}
    json_arguments(
        arguments, what=f"arguments of {what}", bytes_max=ARGUMENTS_BYTES_MAX, typed=True
    )
