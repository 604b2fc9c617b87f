"""Runs a worker thread's async handlers on one event loop, in one further thread.

`async_to_sync` would start a thread and a loop for each call, which costs more than a whole task.
A loop in which a handler has left anything behind is closed as by `asyncio.run`, and replaced.
"""

import asyncio
import selectors
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import Context
from typing import Any, Final

from asgiref.current_thread_executor import CurrentThreadExecutor
from asgiref.sync import AsyncToSync, async_to_sync

from coordination import runtime
from coordination.connections.asgiref_patches import context_with

_of_thread: Final = threading.local()
runtime.register(reset=lambda: vars(_of_thread).clear())


def run_on_kept_loop[T](function: Callable[[], Awaitable[T]]) -> T:
    """Like `async_to_sync(function)()`. Its `sync_to_async` calls use this thread."""
    if (context := getattr(_of_thread, "context", None)) is None:
        context = _of_thread.context = context_with(_LoopThread())
    selected: Any = AsyncToSync.async_single_thread_context

    async def run() -> T:
        selected.set(None)  # A nested `async_to_sync` must not wait for this loop's thread.
        return await function()

    with selected.set(context):
        return async_to_sync(run)()


class _ReusableLoop(asyncio.SelectorEventLoop):
    """An event loop that knows whether it is as good as new, and acts closed while it is idle."""

    def __init__(self) -> None:
        # Not epoll, whose registrations a forked child would remove when it drops this loop.
        self._files = selectors.PollSelector()
        super().__init__(self._files)
        self._own_files = len(self._files.get_map())
        self._has_used_threads = False

    def call_soon_threadsafe(self, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        # asgiref remembers the loop in the worker's thread, and tries it at the next call.
        if not self.is_running():
            raise RuntimeError("Event loop is closed")
        return super().call_soon_threadsafe(callback, *args, context=context)

    def run_in_executor(self, executor: Any, *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        self._has_used_threads |= not isinstance(executor, CurrentThreadExecutor)
        return super().run_in_executor(executor, *args)

    def is_clean(self) -> bool:
        """Return whether no task, callback, socket, generator, thread or setting is left."""
        state = vars(self)
        return not (
            self._has_used_threads
            or asyncio.all_tasks(self)
            or state["_ready"]
            or state["_asyncgens"]
            or state["_default_executor"]
            or not all(timer.cancelled() for timer in state["_scheduled"])
            or len(self._files.get_map()) > self._own_files
            or self.get_exception_handler()
            or self.get_task_factory()
        )


class _LoopThread(ThreadPoolExecutor):
    """The executor to which `async_to_sync` submits `asyncio.run` and its coroutine."""

    def __init__(self) -> None:
        super().__init__(1, "concord-handler-loop")
        self._runners: list[asyncio.Runner] = []
        """The runner of a clean loop, if there is one."""
        weakref.finalize(self, _close_loops, self._runners)

    def submit(self, _run: object, coroutine: Coroutine[Any, Any, None]) -> Future[None]:  # type: ignore[override]
        return super().submit(self._run, coroutine)

    def _run(self, coroutine: Coroutine[Any, Any, None]) -> None:
        runner = (
            self._runners.pop() if self._runners else asyncio.Runner(loop_factory=_ReusableLoop)
        )
        loop: Any = runner.get_loop()
        try:
            runner.run(coroutine, context=Context())
        finally:
            if loop.is_clean():
                self._runners.append(runner)
            else:
                runner.close()


def _close_loops(runners: list[asyncio.Runner]) -> None:
    for runner in runners:
        runner.get_loop().close()
