"""Keeps a worker from signing the calls that a stranger has put inside another message.

A worker sends the callbacks, chain and chord of any message, and `celery.starmap` calls any task.
So the project *endorses* each of its messages that carries a call of Concord's tasks, with an HMAC
in a header. While a worker handles such a message without a valid endorsement, it signs nothing.
"""

import hmac
import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import date, time
from decimal import Decimal
from typing import Any, Final
from uuid import UUID, uuid4

from coordination.base.celery_api import signing_keys
from coordination.base.celery_api.default_routes import TASK_PREFIX

HEADER: Final = "concord_endorsement"
FOLLOW_UPS: Final = ("callbacks", "errbacks", "chain", "chord")
"""The fields of a Celery request that make the worker send further tasks."""
CONTENTS: Final = ("args", "kwargs", *FOLLOW_UPS)

Fields = Mapping[str, Any]
"""A message's headers and body, under the names that Celery's request has for them."""


@dataclass(slots=True)
class _Handling:
    is_trusted: bool


_handling: Final[ContextVar[_Handling | None]] = ContextVar("concord_handling", default=None)


def may_sign() -> bool:
    """Return whether the calls that this context makes are the project's own."""
    current = _handling.get()
    return current is None or current.is_trusted


def is_handling() -> bool:
    """Return whether this context is inside `handling`."""
    return _handling.get() is not None


@contextmanager
def handling(task: str, request: Fields) -> Iterator[None]:
    """Verify a received message once, because its task and Celery may change the request."""
    is_trusted = not carries_calls(task, request) or _is_endorsed(task, request)
    token = _handling.set(_Handling(is_trusted))
    try:
        yield
    finally:
        _handling.reset(token)


def distrust() -> None:
    """Sign nothing more for the message that is being handled."""
    if (current := _handling.get()) is not None:
        current.is_trusted = False


def carries_calls(task: str, message: Fields) -> bool:
    """Return whether Celery could take a call of Concord's tasks from inside the message."""
    parts = [part for name in FOLLOW_UPS if (part := message.get(name))]
    if parts:
        parts.append(message.get("id"))  # an errback's first argument
    if _calls_its_arguments(task):
        parts += message.get("args"), message.get("kwargs")
    return bool(parts) and names_own_task(parts)


def may_endorse(task: str, message: Fields) -> bool:
    """Return whether the calls inside a message that is being sent are the project's own."""
    # The first argument may be the result of an earlier task, which a stranger could have chosen.
    runs_result = _calls_its_arguments(task) and names_own_task(message["args"][:1])
    return may_sign() and not runs_result


def names_own_task(value: object) -> bool:
    """Return whether any text in `value` could be the name of one of Concord's tasks."""
    return any(isinstance(each, str) and each.startswith(TASK_PREFIX) for each in _walk(value))


def assign_task_ids(follow_ups: object) -> None:
    """Fix each call's task id, and so its op id, which makes a copy of the message harmless."""
    for each in _walk(follow_ups):
        if _is_signature(each) and each["task"].startswith(TASK_PREFIX):
            each["options"].setdefault("task_id", str(uuid4()))


def endorsement(task: str, message: Fields) -> str:
    """Return the value of `HEADER` for a message whose fields are as a worker will decode them."""
    return _mac(next(iter(signing_keys.required_keys().values())), _text(task, message))


def _is_endorsed(task: str, request: Fields) -> bool:
    headers = request.get("headers")
    given = request.get(HEADER) or (isinstance(headers, dict) and headers.get(HEADER))
    if not isinstance(given, str) or not given.isascii():
        return False
    try:
        text = _text(task, request)
    except RecursionError, ValueError:
        return False
    secrets = signing_keys.own_keys().values()
    return any(hmac.compare_digest(_mac(secret, text), given) for secret in secrets)


def _calls_its_arguments(task: str) -> bool:
    return task.startswith("celery.") and task != "celery.accumulate"


def _is_signature(value: Any) -> bool:
    return (
        isinstance(value, dict)
        and isinstance(value.get("task"), str)
        and isinstance(value.get("options"), dict)
    )


def _walk(root: object) -> Iterator[Any]:
    """Yield `root` and each value in it. The input is untrusted, so it may be deep or cyclic."""
    pending = [root]
    visited = set()
    while pending:
        value = pending.pop()
        if isinstance(value, dict | list | tuple | set):
            if id(value) in visited:
                continue
            visited.add(id(value))
            pending.extend(value)  # iterating over a dict gives Celery its keys
            if isinstance(value, dict):
                pending.extend(value.values())
        yield value


def _text(task: str, message: Fields) -> str:
    return json.dumps([task, *(_canonical(message.get(name) or None) for name in CONTENTS)])


def _canonical(value: Any) -> Any:
    if _is_signature(value) and not value["task"].startswith(TASK_PREFIX):
        # The worker of CELERY_OUTBOX gives the project's callbacks their ids.
        value = {**value, "options": {**value["options"], "task_id": None}}
    match value:
        case dict():
            return {repr(key): _canonical(value[key]) for key in sorted(value, key=repr)}
        case list() | tuple():
            return [_canonical(each) for each in value]
        case str() | int() | float() | None:
            return value
        case bytes() | Decimal() | UUID() | date() | time():
            return {"": str(value.hex() if isinstance(value, bytes) else value)}
    return {"": type(value).__name__}  # from pickle, or from a decoder of the project


def _mac(secret: str, text: str) -> str:
    # No envelope's signed text begins with a line feed.
    return hmac.digest(secret.encode(), f"\nendorsement\n{text}".encode(), "sha256").hex()
