"""Finds the secrets in the arguments of one of Django's tasks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from coordination import conf
from coordination.django_tasks import value_encoding
from coordination.security.hidden_values import SecretFinder
from coordination.security.parameters import Parameters, parameters_of
from coordination.security.quoted_secrets import Secrets


class MaskedCall(NamedTuple):
    """The arguments that a viewer may see, and the secrets that the task's errors may quote."""

    args: Any
    kwargs: Any
    secrets: Secrets


def mask_call(call: Mapping[str, Any]) -> MaskedCall:
    """Mask a decrypted call, as a row or a message has it. This may import its task."""
    args = _decoded(call.get("args"))
    kwargs = _decoded(call.get("kwargs"))
    finder = SecretFinder()
    finder.scan([args, kwargs])
    if args and isinstance(args, list):  # a placeholder stands for what cannot be decrypted
        keywords = kwargs if isinstance(kwargs, dict) else ()
        args = finder.positional(args, _parameters(str(call.get("task"))), keywords=keywords)
    args, kwargs = finder.masked([args, kwargs])
    return MaskedCall(args, kwargs, finder.secrets())


def _decoded(stored: Any) -> Any:
    try:
        return value_encoding.decode(stored)
    except KeyError, TypeError, ValueError:  # another program's message
        return stored


def _parameters(path: str) -> Parameters | None:
    # The dashboard also runs without Django's tasks framework.
    try:
        from coordination.django_tasks.framework import InvalidTask
        from coordination.django_tasks.message_body import ENCODED, import_task, loaded_task
    except ImportError:
        return None
    task = loaded_task(path)
    if task is None and path not in _unknown_paths():
        try:
            task = import_task(path.removesuffix(ENCODED))
        except InvalidTask:
            _unknown_paths().add(path)
    return None if task is None else parameters_of(task.func, skipped=int(task.takes_context))


@conf.cached
def _unknown_paths() -> set[str]:
    """Return the paths whose import has failed, which a list must not repeat for each row."""
    return set()
