"""Identifies the thread, asyncio task or Celery task that requests a lock.

This id is called the request's "context". Deadlock detection uses it because a thread or task waits
for only one lock at a time. The request's `owner` would not work, because it is only a label that
several callers may share. Nor would a name alone: asyncio tasks can share theirs, containers can
share a host name and pid, and one Celery task can run several coroutines, or be delivered twice.
"""

import asyncio
import secrets
from contextvars import ContextVar
from itertools import count
from typing import Any
from weakref import WeakKeyDictionary

from celery.signals import task_postrun, task_prerun

from coordination import runtime
from coordination.runtime.process_identity import identity

_tasks: ContextVar[tuple[str, ...]] = ContextVar("coordination_tasks", default=())
"""Ids of the Celery tasks that are running in this context, innermost last.

Celery's `current_task` is not used: outside a task, reading it takes longer than the rest of
`acquire()`.
"""

_asyncio_tasks: "WeakKeyDictionary[asyncio.Task[Any], str]" = WeakKeyDictionary()
_task_numbers = count(1)
_process = secrets.token_hex(4)


def current() -> str:
    """Return the id of the current asyncio task, thread or greenlet. It names any Celery task."""
    if asyncio._get_running_loop() is not None and (running := asyncio.current_task()) is not None:
        if running not in _asyncio_tasks:
            _asyncio_tasks[running] = f"{running.get_name()}:{next(_task_numbers)}"
        kind, caller = "async", _asyncio_tasks[running]
    else:
        kind, caller = "thread", runtime.thread_id()
    if tasks := _tasks.get():
        return f"task:{tasks[-1]}:{caller}:{_process}"
    return f"{kind}:{identity()}:{caller}:{_process}"


def is_local(context: str) -> bool:
    """Return whether `current()` returned this id in this process."""
    return context.endswith(f":{_process}")


@task_prerun.connect(dispatch_uid="coordination.locks.client.caller_context")
def _on_task_start(task_id: str = "", **_: Any) -> None:
    _tasks.set((*_tasks.get(), task_id))


@task_postrun.connect(dispatch_uid="coordination.locks.client.caller_context")
def _on_task_end(**_: Any) -> None:
    _tasks.set(_tasks.get()[:-1])


def _reset_after_fork() -> None:
    # A child process forked by a task is a separate context. It may wait for that task's lock.
    global _process  # noqa: PLW0603
    _process = secrets.token_hex(4)
    _tasks.set(())


runtime.register(after_fork=_reset_after_fork)
