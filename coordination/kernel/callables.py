"""Functions of others that are called here: what they take, and that a call does their work."""

import functools
import inspect
import sys
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from coordination.exceptions import InvalidArgument

T = TypeVar("T")


def require_plain(function: Callable[..., Any], *, what: str) -> None:
    """Raise InvalidArgument for a function whose call runs nothing: `async def`, or a generator.

    It would be taken for done, and none of its work were.
    """
    named = f"{what} {getattr(function, '__qualname__', repr(function))!s:.80}"
    if inspect.iscoroutinefunction(function):
        raise InvalidArgument(
            f"{named} is an async function, and nobody awaits it here: pass a plain one, or "
            "asgiref's async_to_sync of it."
        )
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise InvalidArgument(
            f"{named} is a generator, and nobody goes through it here: pass a function without "
            "yield."
        )


def require_done(result: T, *, what: str) -> T:
    """The result of a call; raises InvalidArgument for one of which nothing has run.

    A decorator or a lambda around an `async def` looks plain to `require_plain`.
    """
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()  # or Python warns of it, too
        raise InvalidArgument(
            f"{what} returned a {type(result).__name__}, of which nothing has run: wrap async code "
            "in asgiref's async_to_sync."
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
    """Yield `function` and the callables behind it: of partials, methods and callable objects.

    With `decorators`, also follow `__wrapped__`. A decorator may return something else than the
    function that it wraps, so those layers are only a hint.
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


def signature(function: Callable[..., Any]) -> inspect.Signature:
    """Its signature, also where an annotation names what only type checkers import."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)
