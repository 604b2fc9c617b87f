"""Tracks who signed the running task, and enforces that caller's scope in SIGNING["CALLERS"].

Only a listed caller has a scope. The project's own keys and unsigned calls are not limited.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from fnmatch import fnmatchcase

from coordination import conf
from coordination.base.celery_api import relays
from coordination.base.celery_api.default_routes import TASK_PREFIX
from coordination.exceptions import NotPermitted
from coordination.kernel.names import name_text
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.values import TaskCaller

_signer: ContextVar[str | None] = ContextVar("concord_task_signer", default=None)


@contextmanager
def signed_by(owner: str | None) -> Iterator[None]:
    """Record, during the block, that the service `owner` signed the running task's message.

    `owner` is None for an unsigned message.
    """
    token = _signer.set(owner)
    try:
        yield
    finally:
        _signer.reset(token)


def signer() -> str | None:
    """Return the owner of the key that signed the running task, or None if it is unsigned."""
    return _signer.get()


def scope() -> TaskCaller | None:
    """Return the SIGNING["CALLERS"] entry that limits what the running task's sender may do.

    Return None if there are no limits: the message is unsigned, or signed by this project.
    """
    owner = signer()
    return None if owner is None else conf.current().signing.callers.get(owner)


def may_use_name(name: object) -> bool:
    """Return whether the running task's sender may use the lock or other object called `name`."""
    return (caller := scope()) is None or _matches(name_text(name), caller.names)


def require_name(name: object) -> None:
    """Raise NotPermitted unless the running task's sender may use the object called `name`.

    The object is a lock or a queue, for example.
    """
    if not may_use_name(name):
        raise _not_listed(f"use the name {short_repr(name, 100)}", "NAMES")


def require_task(task: str) -> None:
    """Raise NotPermitted unless the service that sent the running task may call `task`."""
    if (caller := scope()) is not None and not _matches(task, caller.tasks):
        raise _not_listed(f"use the task {short_repr(task, 100)}", "TASKS")


def require_callback(task: str, signature: relays.Fields) -> None:
    """Raise NotPermitted unless the running task's sender may use `task` as a callback."""
    # The project would send such a callback with its own key, which has no scope.
    names_own_task = task.startswith(TASK_PREFIX) or relays.carries_calls(task, signature)
    if scope() is not None and names_own_task:
        raise NotPermitted(
            f"Caller {signer()!r} may not call Concord's tasks through the callback "
            f"{short_repr(task, 100)}. Call them from a callback of your own."
        )
    require_task(task)


def require_action(action: str) -> None:
    """Raise NotPermitted unless the running task's sender may perform this operator action."""
    if (caller := scope()) is not None and action not in caller.actions:
        raise _not_listed(f"perform the operator action {action!r}", "ACTIONS")


def _matches(text: str | None, patterns: Iterable[str]) -> bool:
    return text is not None and any(fnmatchcase(text, pattern) for pattern in patterns)


def _not_listed(what: str, key: str) -> NotPermitted:
    return NotPermitted(
        f"Caller {signer()!r} may not {what}. To allow that, add it to "
        f"COORDINATION['SIGNING']['CALLERS'][{signer()!r}][{key!r}]."
    )
