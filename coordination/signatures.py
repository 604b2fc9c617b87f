"""Celery signatures that are kept to be sent later, and those that arrive in a message.

What arrives is data from outside, so only what is allowed is taken.
"""

from fnmatch import fnmatchcase
from typing import Any

from celery import Signature, current_app

from coordination import celery_routing, conf
from coordination.exceptions import InvalidArgument
from coordination.kernel.arguments import json_arguments
from coordination.kernel.reprs import short_repr

ARGUMENTS_BYTES_MAX = 64 * 1024
PARTS = frozenset({"task", "args", "kwargs", "immutable"})
OPTIONS = frozenset({"queue", "priority", "countdown", "expires"})


def stored(signature: "Signature[Any]", *answers: object, what: str) -> dict[str, Any]:
    """The signature as JSON that is kept until it is sent, with `answers` before its arguments.

    Raises InvalidArgument for what JSON cannot carry and, where its task is known, for arguments
    that this does not take: once it is to be sent, nobody is there to be told.
    """
    payload = dict(signature)
    payload.pop("chord_size", None)
    json_arguments(payload, what=what)
    celery_routing.require_routable(payload, what=what)
    task: Any = current_app.tasks.get(signature["task"])
    if task is None or not task.typing or signature.get("subtask_type"):
        return payload
    given = () if signature["immutable"] else answers
    try:
        task.__header__(*given, *signature["args"], **signature["kwargs"])
    except TypeError as error:
        raise InvalidArgument(f"{what} is not what its task takes: {error}.") from error
    return payload


def allowed(given: object, *, what: str = "then") -> "Signature[Any]":
    """The signature of one allowed task: no chain, chord or link, which would start others.

    Raises InvalidArgument when CONTINUATIONS does not allow its task, or it holds anything else.
    """
    task = given.get("task") if isinstance(given, dict) else None
    patterns = conf.current().continuations
    if not isinstance(task, str) or not any(fnmatchcase(task, pattern) for pattern in patterns):
        raise InvalidArgument(
            f"{what} names task {short_repr(task, 100)}, which COORDINATION['CONTINUATIONS'] does "
            "not allow."
        )
    assert isinstance(given, dict)
    parts = {part: value for part, value in given.items() if value}
    options = parts.pop("options", {})
    if not isinstance(options, dict):
        raise InvalidArgument(f"options of {what} must be a mapping, not {short_repr(options)}.")
    strange = {*set(parts) - PARTS, *set(options) - OPTIONS}
    if strange:
        raise InvalidArgument(
            f"{what} may hold {', '.join(sorted(PARTS))} and the options "
            f"{', '.join(sorted(OPTIONS))}; not {', '.join(sorted(map(repr, strange)))}."
        )
    _refuse_bad_values(parts, options, what=what)
    return Signature(**parts, options=options)


def _refuse_bad_values(parts: dict[str, Any], options: dict[str, Any], *, what: str) -> None:
    for part, kind in (("args", list | tuple), ("kwargs", dict), ("immutable", bool)):
        if part in parts and not isinstance(parts[part], kind):
            raise InvalidArgument(f"{part} of {what} are not {short_repr(parts[part])}.")
    if not isinstance(options.get("queue", ""), str):
        raise InvalidArgument(f"queue of {what} must be a str, not {short_repr(options['queue'])}.")
    for number in ("priority", "countdown", "expires"):
        value = options.get(number, 0)
        if not isinstance(value, int | float) or isinstance(value, bool) or not value >= 0:
            raise InvalidArgument(f"{number} of {what} must be 0 or more, not {short_repr(value)}.")
    given = {"args": list(parts.get("args", ())), "kwargs": dict(parts.get("kwargs", {}))}
    json_arguments(given, what=f"arguments of {what}", bytes_max=ARGUMENTS_BYTES_MAX)
