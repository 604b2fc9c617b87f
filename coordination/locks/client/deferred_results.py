"""Keeps a lock held while a function's lazy result runs, after the function has returned.

A lazy result is a coroutine, generator, context manager or streaming response. Each wrapper here
runs one inside a *scope*: a context manager that holds the lock and provides the result.
"""

import asyncio
import inspect
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    aclosing,
    asynccontextmanager,
    contextmanager,
)
from itertools import chain, islice, starmap
from types import TracebackType
from typing import Any

from django.http import StreamingHttpResponse

from coordination.connections.django_db import patches
from coordination.kernel.callables import generator_of
from coordination.locks.client import reuse
from coordination.locks.client.base_lock import BaseLock
from coordination.locks.client.lease_renewal import lease_renewer

Wrapper = Callable[[Any], Any]

_FINISHED = frozenset({type(None), bool, int, float, str, bytes, tuple, list, dict})
_LAZY_ITERATORS = (Generator, map, filter, chain, islice, starmap)


class HeldScope:
    """A context manager that takes over an already held lock and releases it on exit.

    Entering it returns `result`, the return value of the locked function. If this object is
    garbage-collected without being used, the lock is also released.
    """

    def __init__(self, lock: BaseLock, result: Any) -> None:
        self._lock, self._result = lock, result
        self.release = weakref.finalize(self, _release, lock, GeneratorExit)
        self.release.atexit = False
        self._scope = lock._statements[-1].scope
        self._scope.suspend()

    def __enter__(self) -> Any:
        self._scope.resume()
        return self._result

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self.release.detach():
            _release(self._lock, kind)

    async def __aenter__(self) -> Any:
        self._scope.resume()
        if reuse.is_in_transaction():
            await reuse.run_in_transaction(self._scope.join_transactions)
        return self._result

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self.release.detach():
            await self._lock.__aexit__(kind, error, trace)


def _release(lock: BaseLock, kind: type[BaseException] | None) -> None:
    if asyncio._get_running_loop() is None:
        lock.__exit__(kind, None, None)
    elif lock.grant is not None:
        lock._statements.pop().scope.close(kind)
        for grant in reuse.unneeded([lock.grant]):
            lease_renewer.release_later(grant)  # a synchronous release would block the event loop


def wrapper_for(result: Any) -> Wrapper | None:
    """Return the function that keeps a lock held while a lazy result, such as a generator or a
    coroutine, runs. Return None if the result is not lazy.
    """
    if type(result) in _FINISHED:
        return None
    if isinstance(result, Coroutine):
        return await_result
    if _is_lazy(result):
        return iterate
    if isinstance(result, AsyncGenerator):
        return aiterate
    if (generator := generator_of(result)) is not None:
        return aenter if inspect.isasyncgen(generator) else enter
    # A FileResponse sends a file that is already written.
    if isinstance(result, StreamingHttpResponse) and not getattr(result, "file_to_stream", None):
        return aiterate if result.is_async else iterate
    return None


def _is_lazy(result: Any) -> bool:
    if type(result) in (zip, enumerate):  # over lists, for example, no work is left to run
        _, sources, *_ = result.__reduce__()
        return any(_is_lazy(source) for source in sources)
    return isinstance(result, _LAZY_ITERATORS)


def hand_over(lock: BaseLock, result: Any, wrapper: Wrapper) -> Any:
    """Wrap a lazy result, such as a generator, so that it releases `lock` when it finishes.

    The lock must already be held. For a streaming response, the content is wrapped instead.
    """
    if not isinstance(result, StreamingHttpResponse):
        return wrapper(HeldScope(lock, result))
    scope = HeldScope(lock, result.streaming_content)
    result.streaming_content = wrapper(scope)
    # Django closes a response whose client has disconnected, but not its async iterator.
    patches.call_on_close(result, scope.release)
    return result


def iterate(scope: AbstractContextManager[Any]) -> Generator[Any, Any, Any]:
    """Yield from an iterator while holding a lock.

    `scope` is a context manager that holds the lock and provides the iterator.
    """
    with scope as iterator:
        return (yield from iterator)


async def await_result(scope: AbstractAsyncContextManager[Any]) -> Any:
    """Await an awaitable while holding a lock, and return its result.

    `scope` is an async context manager that holds the lock and provides the awaitable.
    """
    async with scope as awaitable:
        return await awaitable


async def aiterate(scope: AbstractAsyncContextManager[Any]) -> AsyncGenerator[Any, Any]:
    """Yield from an async generator while holding a lock.

    `scope` is an async context manager that holds the lock and provides the generator. `asend` and
    `athrow` are forwarded, as `yield from` would do.
    """
    async with scope as generator:
        if generator is None:  # the call was skipped
            return
        async with aclosing(generator):
            step = generator.asend(None)
            while True:
                try:
                    item = await step
                except StopAsyncIteration:
                    return
                try:
                    sent = yield item
                except GeneratorExit:
                    raise
                except BaseException as error:  # noqa: BLE001 - the generator handles or raises it
                    step = generator.athrow(error)
                else:
                    step = generator.asend(sent)


@contextmanager
def enter(scope: AbstractContextManager[Any]) -> Iterator[Any]:
    """Enter a context manager and hold a lock until it has exited.

    `scope` is an outer context manager that holds the lock and provides the one to enter.
    """
    with scope as manager, manager as value:
        yield value


@asynccontextmanager
async def aenter(scope: AbstractAsyncContextManager[Any]) -> AsyncIterator[Any]:
    """Enter an async context manager and hold a lock until it has exited.

    `scope` is an outer context manager that holds the lock and provides the one to enter.
    """
    async with scope as manager, manager as value:
        yield value
