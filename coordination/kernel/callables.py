"""Inspects user-supplied functions: their signatures, and whether calling them runs their code."""

import functools
import inspect
import sys
from annotationlib import Format
from collections.abc import Callable, Iterator
from typing import Any

from coordination.exceptions import InvalidArgument


def require_sync_function(function: Callable[..., Any], *, what: str) -> None:
    """Raise InvalidArgument for an `async def` or a generator function.

    Calling such a function does not run its body, but Concord would treat the work as done.
    """
    label = f"{what} {getattr(function, '__qualname__', repr(function))!s:.80}"
    if inspect.iscoroutinefunction(function):
        raise InvalidArgument(
            f"{label} is an async function, but Concord would call it without awaiting it. Pass a "
            "sync function, or wrap it in asgiref's async_to_sync."
        )
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise InvalidArgument(
            f"{label} is a generator, but Concord would not iterate over it, so its code would "
            "never run. Pass a function without yield."
        )


def require_eager_result[T](result: T, *, what: str) -> T:
    """Return `result`, or raise InvalidArgument if it is a lazy object whose code has not run.

    Lazy objects are awaitables, generators and `@contextmanager` objects. This check catches an
    `async def` that is wrapped in a decorator or lambda, which `require_sync_function` cannot
    detect.
    """
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()  # avoids Python's "never awaited" warning
        raise InvalidArgument(
            f"{what} returned a {type(result).__name__}, so its code has not run. Wrap async "
            "code in asgiref's async_to_sync."
        )
    if generator_of(result) is not None:
        raise InvalidArgument(
            f"{what} returned a context manager that was never entered, so its code has not run. "
            "Remove @contextmanager, or use the context manager inside a plain function."
        )
    return result


def generator_of(result: object) -> object | None:
    """Return the generator if `result` comes from `@contextmanager` or `@asynccontextmanager`."""
    return getattr(result, "gen", None) if type(result).__module__ == "contextlib" else None


def layers(function: Any, *, decorators: bool) -> Iterator[Any]:
    """Yield `function`, then each callable that it wraps, from the outermost to the innermost.

    This unwraps partials, bound methods and objects with `__call__`. With `decorators`, it also
    follows `__wrapped__`. A function found that way is only a hint of what calling `function`
    returns: for example, a decorator may turn an async function into a sync one.
    """
    for _ in range(sys.getrecursionlimit()):  # `__wrapped__` may be circular
        yield function
        if isinstance(function, functools.partial):
            function = function.func
        elif inspect.ismethod(function):
            function = function.__func__
        elif decorators and hasattr(function, "__wrapped__"):
            function = function.__wrapped__
        elif inspect.isfunction(call := inspect.getattr_static(type(function), "__call__", None)):
            function = call
        else:
            return


def named_layer(function: Any) -> Any:
    """Return the outermost of `layers` that has a `__qualname__`, or else the callable's class."""
    found = (
        layer for layer in layers(function, decorators=False) if hasattr(layer, "__qualname__")
    )
    return next(found, type(function))


def signature(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return a function's signature, even if an annotation names a TYPE_CHECKING-only import."""
    return inspect.signature(
        function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
    )
