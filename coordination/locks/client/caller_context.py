"""Identifies the thread, asyncio task or Celery task that requests a lock.

This id is called the request's "context". Deadlock detection uses it because a thread or task waits
for only one lock at a time. The request's `owner` would not work, because it is only a label that
several callers may share. Nor would a name alone: asyncio tasks can share theirs, containers can
share a host name and pid, and one Celery task can run several coroutines, or be delivered twice.

In a task or a handler, the context starts with the attempt's label, by which a retry recognizes the
locks of its earlier attempts.
"""

import asyncio
import secrets
from itertools import count
from typing import Any
from weakref import WeakKeyDictionary

from coordination import runtime
from coordination.runtime.attempt_identity import current_attempt
from coordination.runtime.process_identity import identity

_asyncio_tasks: WeakKeyDictionary[asyncio.Task[Any], str] = WeakKeyDictionary()
_task_numbers = count(1)
_process = secrets.token_hex(4)


def current() -> str:
    """Return the id of the current asyncio task, thread or greenlet. It names any attempt."""
    if asyncio._get_running_loop() is not None and (running := asyncio.current_task()) is not None:
        if running not in _asyncio_tasks:
            _asyncio_tasks[running] = f"{running.get_name()}:{next(_task_numbers)}"
        kind, caller = "async", _asyncio_tasks[running]
    else:
        kind, caller = "thread", runtime.thread_id()
    if (attempt := current_attempt()) is not None:
        return f"{attempt.label}:{caller}:{_process}"
    return f"{kind}:{identity()}:{caller}:{_process}"


def is_local(context: str) -> bool:
    """Return whether `current()` returned this id in this process."""
    return context.endswith(f":{_process}")


def _reset_after_fork() -> None:
    # A child process forked by a task is a separate context. It may wait for that task's lock.
    global _process  # noqa: PLW0603
    _process = secrets.token_hex(4)


runtime.register(after_fork=_reset_after_fork)
