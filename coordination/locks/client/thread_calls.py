"""Knows which calls the async code under a lock awaits in other threads.

A thread cannot be cancelled, so such a call keeps the lock after its `with` statement has stopped
waiting for it. `sync_to_async()`, `asyncio.to_thread()` and `run_in_executor()` all count.
"""

import asyncio
from collections.abc import Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from functools import cache
from typing import Any

from coordination import runtime
from coordination.connections.django_db import guard_scopes
from coordination.runtime.patches import python_patches


@dataclass(slots=True, eq=False)
class _ThreadCall:
    scopes: Sequence[guard_scopes.Scope]
    waiter: asyncio.Future[Any]
    task: asyncio.Task[Any]
    is_task_awaited: bool = False
    """Whether another task has awaited `task`, which is therefore no background task."""

    def note_awaiting(self, _waiter: object = None) -> None:
        # asyncio forgets that as soon as the other task stops waiting.
        self.is_task_awaited |= python_patches.is_awaited(self.task)


_running: dict[Future[Any], _ThreadCall] = {}
runtime.register(after_fork=_running.clear)


@cache
def install() -> None:
    """Apply the patch. A process that acquires no lock needs none."""
    python_patches.after_wrapping_future(_note)


def _note(work: Future[Any], waiter: asyncio.Future[Any]) -> None:
    if not guard_scopes.may_be_guarded() or (task := _current_task()) is None:
        return
    if scopes := [scope for scope in guard_scopes.current() if scope.is_open]:
        call = _running[work] = _ThreadCall(scopes, waiter, task)
        call.note_awaiting()
        waiter.add_done_callback(call.note_awaiting)
        work.add_done_callback(lambda done: _running.pop(done, None))


def left_running(scope: guard_scopes.Scope) -> list[Future[Any]]:
    """Return the unfinished calls that a cancellation or an error keeps the scope from awaiting."""
    if not _running:
        return []
    task, left = _current_task(), []
    for work, call in list(_running.items()):
        if scope in call.scopes and (scope.has_failed or call.waiter.cancelled()):
            call.note_awaiting()
            if call.task is task or call.is_task_awaited:
                left.append(work)
    return left


def _current_task() -> asyncio.Task[Any] | None:
    return None if asyncio._get_running_loop() is None else asyncio.current_task()
