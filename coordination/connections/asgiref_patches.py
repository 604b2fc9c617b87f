"""Lets `async_to_sync` run its coroutine in an executor of Concord's."""

from concurrent.futures import ThreadPoolExecutor

from asgiref.sync import AsyncSingleThreadContext, AsyncToSync


def context_with(executor: ThreadPoolExecutor) -> AsyncSingleThreadContext:
    """Return a context that uses `executor`, and drops it when the context itself is dropped."""
    context = AsyncSingleThreadContext()  # type: ignore[no-untyped-call]
    AsyncToSync.context_to_thread_executor[context] = executor
    return context
