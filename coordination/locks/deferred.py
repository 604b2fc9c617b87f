"""Keep a lock for work that a function defers: coroutines, generators, context managers, streams.

Each wrapper runs such a result inside a *scope*, a context manager that holds the lock and
provides the result.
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

from coordination.kernel.callables import generator_of
from coordination.locks.api import Lock
from coordination.locks.renewal import process_renewals

Wrapper = Callable[[Any], Any]

_FINISHED = frozenset({type(None), bool, int, float, str, bytes, tuple, list, dict})
_LAZY_ITERATORS = (Generator, map, filter, chain, islice, starmap)


class HeldScope:
    """The scope of a lock that is already held. A result that is dropped unused releases it."""

    def __init__(self, lock: Lock, result: Any) -> None:
        self._lock, self._result = lock, result
        self.release = weakref.finalize(self, _release, lock, GeneratorExit)
        self.release.atexit = False

    def __enter__(self) -> Any:
        return self._result

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self.release.detach():
            _release(self._lock, kind)

    async def __aenter__(self) -> Any:
        return self._result

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self.release.detach():
            await self._lock.__aexit__(kind, error, trace)


def _release(lock: Lock, kind: type[BaseException] | None) -> None:
    if asyncio._get_running_loop() is None:
        lock.__exit__(kind, None, None)
    elif lock.grant is not None:
        # A synchronous release would block the event loop.
        process_renewals.give_back(lock.grant)


def wrapper_for(result: Any) -> Wrapper | None:
    """Return the wrapper for a result whose work has yet to run, or None for any other result."""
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


def hand_over(lock: Lock, result: Any, wrapper: Wrapper) -> Any:
    """Return `result` wrapped so that the held `lock` is released when its work ends."""
    if not isinstance(result, StreamingHttpResponse):
        return wrapper(HeldScope(lock, result))
    scope = HeldScope(lock, result.streaming_content)
    result.streaming_content = wrapper(scope)
    # Django closes a response whose client has disconnected, but not its async iterator.
    result._resource_closers.append(scope.release)  # type: ignore[attr-defined]
    return result


def iterate(scope: AbstractContextManager[Any]) -> Generator[Any, Any, Any]:
    """Iterate over the result inside its scope."""
    with scope as iterator:
        return (yield from iterator)


async def await_result(scope: AbstractAsyncContextManager[Any]) -> Any:
    """Await the result inside its scope."""
    async with scope as awaitable:
        return await awaitable


async def aiterate(scope: AbstractAsyncContextManager[Any]) -> AsyncGenerator[Any, Any]:
    """Iterate over the result inside its scope. Forwards `asend` and `athrow` like `yield from`."""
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
    """Enter the result, a context manager, inside its scope."""
    with scope as manager, manager as value:
        yield value


@asynccontextmanager
async def aenter(scope: AbstractAsyncContextManager[Any]) -> AsyncIterator[Any]:
    """Enter the result, an async context manager, inside its scope."""
    async with scope as manager, manager as value:
        yield value
