"""Identifies the thread, asyncio task or Celery task that requests a lock.

This id is called the request's "context". Deadlock detection uses it because a thread or task waits
for only one lock at a time. The request's `owner` would not work, because it is only a label that
several callers may share.
"""

import asyncio
from contextvars import ContextVar
from typing import Any

from celery.signals import task_postrun, task_prerun

from coordination import runtime
from coordination.runtime.process_identity import identity

_tasks: ContextVar[tuple[str, ...]] = ContextVar("coordination_tasks", default=())
"""Ids of the Celery tasks that are running in this context, innermost last.

Celery's `current_task` is not used: outside a task, reading it takes longer than the rest of
`acquire()`.
"""


def current() -> str:
    """Return the id of the current Celery task, asyncio task, thread or greenlet."""
    if tasks := _tasks.get():
        return f"task:{tasks[-1]}"
    if asyncio._get_running_loop() is not None and (running := asyncio.current_task()) is not None:
        return f"async:{identity()}:{running.get_name()}"
    return f"thread:{identity()}:{runtime.thread_id()}"


@task_prerun.connect(dispatch_uid="coordination.locks.client.caller_context")
def _on_task_start(task_id: str = "", **_: Any) -> None:
    _tasks.set((*_tasks.get(), task_id))


@task_postrun.connect(dispatch_uid="coordination.locks.client.caller_context")
def _on_task_end(**_: Any) -> None:
    _tasks.set(_tasks.get()[:-1])


# A child process forked by a task is a separate context. It may wait for that task's lock.
runtime.register(after_fork=lambda: _tasks.set(()))
