"""Brings a timeout or a request to stop into the project's running code."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import copy
from functools import partial

from coordination.exceptions import HandlerTimeout
from coordination.queues.client.kept_loop import run_on_kept_loop


class AttemptInterruption:
    """The error, if any, with which one attempt should end early.

    Async code is cancelled. Sync code gets the error from `check`, or from a signal handler that
    calls `raise_error`. Code that catches it and returns has succeeded, except after a timeout.
    """

    error: Exception | None = None
    is_in_sync_call = False
    """Whether a signal handler may raise the error."""
    is_delivered = False
    """Whether the error was raised in the code, or the code was cancelled."""
    _cancel: Callable[[], object] | None = None

    def request(self, error: Exception) -> None:
        """Interrupt the attempt, from any thread. Only the first request counts."""
        if self.error is not None:
            return
        self.error = error
        if (cancel := self._cancel) is not None:
            with suppress(RuntimeError):  # its event loop has just closed
                cancel()

    def check(self) -> None:
        """Raise the requested error, unless the caller is already cleaning up after it."""
        if self.error is not None and not _is_handling(type(self.error)):
            self.raise_error()

    def raise_error(self) -> None:
        """Raise the requested error, if there is one."""
        if self.error is not None:
            self.is_delivered = True
            raise copy(self.error)  # each traceback needs its own

    def call[T](self, function: Callable[[], T]) -> T:
        """Call sync code that may be interrupted."""
        return self._enforce_timeout(partial(self._call_sync, function))

    def call_async[T](self, function: Callable[[], Awaitable[T]]) -> T:
        """Run async code that may be cancelled. Its `sync_to_async` calls use this thread."""
        return self._enforce_timeout(partial(run_on_kept_loop, partial(self._await, function)))

    def _enforce_timeout[T](self, function: Callable[[], T]) -> T:
        try:
            result = function()
        except Exception as raised:
            if isinstance(self.error, HandlerTimeout) and not isinstance(raised, HandlerTimeout):
                raise copy(self.error) from raised
            raise
        if isinstance(self.error, HandlerTimeout):
            self.raise_error()
        return result

    def _call_sync[T](self, function: Callable[[], T]) -> T:
        try:
            self.is_in_sync_call = True
            self.raise_error()
            return function()
        finally:
            self.is_in_sync_call = False

    async def _await[T](self, function: Callable[[], Awaitable[T]]) -> T:
        task = asyncio.current_task()
        assert task is not None

        def cancel() -> None:
            if not self.is_delivered:  # else this would cancel the cleanup
                self.is_delivered = task.cancel()

        self._cancel = partial(asyncio.get_running_loop().call_soon_threadsafe, cancel)
        try:
            self.raise_error()
            return await function()
        except asyncio.CancelledError as cancelled:
            if self.error is None:
                raise
            raise copy(self.error) from cancelled
        finally:
            self._cancel = None


def _is_handling(kind: type[Exception]) -> bool:
    error = sys.exception()
    while error is not None and not isinstance(error, kind | asyncio.CancelledError):
        error = error.__context__
    return error is not None
