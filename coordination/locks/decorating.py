"""`locked`: a function that runs while it holds a lock named after its arguments."""

import asyncio
import functools
import inspect
import random
import string
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from enum import StrEnum
from typing import Any, Literal, ParamSpec, Protocol, TypeVar, cast, overload

from asgiref.sync import iscoroutinefunction
from celery import Task, current_task
from celery.exceptions import Reject, Retry
from celery.local import Proxy

from coordination.exceptions import InvalidArgument, InvalidName, LockTimeout
from coordination.kernel.callables import layers, signature
from coordination.kernel.reprs import short_repr
from coordination.locks import deferred
from coordination.locks.api import Lock, lock
from coordination.locks.grant import Grant
from coordination.locks.options import options_of
from coordination.locks.types import Kind, Resource
from coordination.transactions.participants import registered

P = ParamSpec("P")
R = TypeVar("R")

RETRY_S = (1.0, 3.0)
"""Between which a busy task is tried again, so that those who met do not meet again."""
# All functions that one of contextlib's decorators returns share a code object.
_CONTEXT_MANAGERS: dict[object, deferred.Wrapper] = {
    wrapper.__code__: wrapper for wrapper in (deferred.enter, deferred.aenter)
}


class OnBusy(StrEnum):
    """What a call does when the lock is busy."""

    RAISE = "raise"
    """Raise LockTimeout at once."""
    SKIP = "skip"
    """Return None at once."""
    WAIT = "wait"
    """Wait as long as `wait` says, then raise LockTimeout."""
    RETRY = "retry"
    """Let Celery try the task again soon, as often as it takes."""


class Skipping(Protocol):
    """What `locked` returns for a function that may be left out."""

    @overload
    def __call__(
        self, function: Callable[P, Coroutine[Any, Any, R]], /
    ) -> Callable[P, Coroutine[Any, Any, R | None]]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Callable[P, R | None]: ...


@overload
def locked(
    name: str,
    *,
    on_busy: Literal["wait", "raise", "retry"] = ...,
    pass_as: str | None = None,
    **options: Any,
) -> Callable[[Callable[P, R]], Callable[P, R]]: ...
@overload
def locked(name: str, *, on_busy: str, pass_as: str | None = None, **options: Any) -> Skipping: ...
def locked(
    name: str, *, on_busy: str = OnBusy.WAIT, pass_as: str | None = None, **options: Any
) -> Callable[[Callable[P, Any]], Callable[P, Any]]:
    """Let a function run only while it holds a lock; `async def` functions too.

    If the function returns a coroutine, a generator, a `@contextmanager` or a streaming response,
    the lock is held until that result is finished, closed or garbage-collected.

    Args:
        name: of the lock; `{fields}` stand for arguments of the call, by their names in the
            signature: `"order:{order_id}"`, `"doc:{self.pk}"`.
        on_busy: "wait" (as long as `wait`), "raise" LockTimeout, "skip" (return None), or, under
            Celery, "retry" the task a little later, until the lock is free.
        pass_as: the keyword under which the function gets its grant, for `grant.token`.
        **options: as for `lock`.

    Raises InvalidArgument where it decorates; the call raises InvalidName when its arguments make
    no valid name, and what `with lock(…)` raises.
    """
    if not isinstance(name, str):  # also the function itself, under a bare `@locked`
        raise InvalidArgument(
            'locked takes the name of a lock, as in @locked("order:{order_id}"), not '
            f"{short_repr(name)}."
        )
    choice = _on_busy(on_busy)
    options_of(Resource(Kind.LOCK, "checked"), options)

    def decorate(function: Any) -> Any:
        if isinstance(function, classmethod | staticmethod):
            return type(function)(decorate(function.__func__))
        return _LockedFunction(function, name, choice, pass_as, options).wrapper()

    return decorate


class _LockedFunction:
    """A function and the lock that its calls acquire."""

    def __init__(
        self,
        function: Callable[..., Any],
        name: str,
        on_busy: OnBusy,
        pass_as: str | None,
        options: dict[str, Any],
    ) -> None:
        self._called = _lockable(function)
        self._function, self._name, self._on_busy, self._pass_as = function, name, on_busy, pass_as
        self._options = options if on_busy is OnBusy.WAIT else {**options, "wait": 0}
        self._signature = signature(function)
        self._named_after = _arguments_of(name, self._signature)
        _refuse_unpassable(pass_as, self._signature)
        self._expected = _deferral(function, decorators=True)
        if on_busy is OnBusy.SKIP and self._expected in (deferred.enter, deferred.aenter):
            raise InvalidArgument(
                f"{self._called} is a context manager, and a `with` block cannot be skipped. Use "
                'on_busy="raise" and catch LockTimeout.'
            )

    def wrapper(self) -> Callable[..., Any]:
        """Return the function that replaces the decorated one."""
        certain, wraps = (
            _deferral(self._function, decorators=False),
            functools.wraps(self._function),
        )

        async def acall(*args: Any, **kwargs: Any) -> Any:
            return await self._acall(args, kwargs)

        def call(*args: Any, **kwargs: Any) -> Any:
            return self._call(args, kwargs)

        def enter(*args: Any, **kwargs: Any) -> Iterator[Any]:
            with deferred.enter(self._scope(args, kwargs)) as value:
                yield value

        async def aenter(*args: Any, **kwargs: Any) -> AsyncIterator[Any]:
            async with deferred.aenter(self._ascope(args, kwargs)) as value:
                yield value

        if certain is deferred.enter:
            return wraps(contextmanager(enter))
        if certain is deferred.aenter:
            return wraps(asynccontextmanager(aenter))
        return wraps(acall if certain is deferred.await_result else call)

    def _call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        # An event loop cannot wait for the lock here, so the async result acquires it when it runs.
        if self._expected is not None and asyncio._get_running_loop() is not None:
            if self._expected is deferred.await_result:
                return self._acall(args, kwargs)
            if self._expected is not deferred.enter:
                return self._expected(self._ascope(args, kwargs))
        held = self._lock(args, kwargs)
        with ExitStack() as stack:
            try:
                grant = stack.enter_context(held)
            except LockTimeout as busy:
                _skip(self._on_busy, busy)
                return None
            return _locked_result(self._run(args, kwargs, grant), held, stack)

    async def _acall(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        held = self._lock(args, kwargs)
        async with AsyncExitStack() as stack:
            try:
                grant = await stack.enter_async_context(held)
            except LockTimeout as busy:
                _skip(self._on_busy, busy)
                return None
            result = self._run(args, kwargs, grant)
            return _locked_result(
                await result if inspect.isawaitable(result) else result, held, stack
            )

    @contextmanager
    def _scope(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Iterator[Any]:
        with ExitStack() as stack:
            try:
                grant = stack.enter_context(self._lock(args, kwargs))
            except LockTimeout as busy:
                _skip(self._on_busy, busy)
                raise
            yield self._run(args, kwargs, grant)

    @asynccontextmanager
    async def _ascope(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> AsyncIterator[Any]:
        async with AsyncExitStack() as stack:
            grant = None
            try:
                grant = await stack.enter_async_context(self._lock(args, kwargs))
            except LockTimeout as busy:
                _skip(self._on_busy, busy)
            yield None if grant is None else self._run(args, kwargs, grant)

    def _lock(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Lock:
        bound = self._signature.bind_partial(*args, **kwargs)
        bound.apply_defaults()
        _require(self._named_after, bound, of=self._called)
        try:
            name = self._name.format(**bound.arguments)
        except (RecursionError, ValueError) as error:
            raise InvalidName(
                f"The arguments of {self._called}() cannot be formatted into the lock name "
                f"{short_repr(self._name)}: {error}. Name the lock after a short value, such as "
                "an id."
            ) from None
        return lock(name, **self._options)

    def _run(self, args: tuple[Any, ...], kwargs: dict[str, Any], grant: Grant) -> Any:
        if self._pass_as is not None:
            kwargs = {**kwargs, self._pass_as: grant}
        return self._function(*args, **kwargs)


def _locked_result(result: Any, held: Lock, stack: ExitStack | AsyncExitStack) -> Any:
    """Return the result of a call. If its work has yet to run, it takes the lock from `stack`."""
    if (wrapper := deferred.wrapper_for(result)) is None:
        return result
    stack.pop_all()
    return deferred.hand_over(held, result, wrapper)


def _deferral(function: Callable[..., Any], *, decorators: bool) -> deferred.Wrapper | None:
    """Return the wrapper that the function's result needs, as far as its definition shows."""
    for layer in layers(function, decorators=decorators):
        if iscoroutinefunction(layer):
            return deferred.await_result
        if inspect.isasyncgenfunction(layer):
            return deferred.aiterate
        if inspect.isfunction(layer) and layer.__code__ in _CONTEXT_MANAGERS:
            return _CONTEXT_MANAGERS[layer.__code__]
    return None


def _lockable(function: Callable[..., Any]) -> str:
    """Return the function's name. Raises InvalidArgument if it could run without the lock."""
    if not callable(function):
        raise InvalidArgument(
            f"locked decorates a function, not a {type(function).__name__}. Put @locked beneath "
            "the other decorator, next to the function."
        )
    bodies = {id(each.body) for each in registered().values()}
    for layer in layers(function, decorators=True):
        if type(layer) is functools.partial:
            break  # a new function for direct calls, not a stack of decorators
        if isinstance(layer, Proxy | Task):
            raise InvalidArgument(
                "locked stands above what makes this a Celery task, so workers would run it "
                "without the lock: put it beneath, next to the function."
            )
        if id(layer) in bodies:
            raise InvalidArgument(
                "@locked is above @participant, so transactions would run the function without "
                "the lock. Put @locked beneath it, next to the function."
            )
    called: str = getattr(function, "__name__", type(function).__name__)
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise InvalidArgument(
            f"{called} is a generator: it runs when its call has returned and the lock is given "
            "back: use `with lock(…)` in it."
        )
    return called


def _skip(choice: OnBusy, busy: LockTimeout) -> None:
    """Return when the call is to be skipped; raise otherwise."""
    if choice is OnBusy.SKIP:
        return
    task: Any = current_task
    if choice is OnBusy.RETRY and task and not task.request.called_directly:
        raise _later(task, busy)
    raise busy


def _later(task: Any, busy: LockTimeout) -> Exception:
    """Send the task again, for a little later; what it is to raise.

    Not by `task.retry`, which counts a failure: after `max_retries` of them the work would be lost.
    """
    request = task.request
    pause_s: Any = random.uniform(*RETRY_S)  # noqa: S311
    if request.is_eager:
        return cast("Exception", task.retry(exc=busy, countdown=pause_s, throw=False))
    again = task.signature_from_request(request, countdown=pause_s, retries=request.retries)
    try:
        again.apply_async()
    except Exception as error:  # noqa: BLE001  whatever the broker's client raises
        return Reject(error, requeue=True)
    return Retry(exc=busy, when=pause_s, sig=again)


def _on_busy(choice: str) -> OnBusy:
    if choice not in tuple(OnBusy):
        known = ", ".join(repr(each.value) for each in OnBusy)
        raise InvalidArgument(f"on_busy must be one of {known}, not {short_repr(choice, 40)}.")
    return OnBusy(choice)


def _arguments_of(name: str, takes: inspect.Signature) -> list[str]:
    """Those that a name speaks of. Raises InvalidArgument for one that there is not."""
    arguments: list[str] = []
    for _, field, _, _ in string.Formatter().parse(name):
        if field is None:
            continue
        argument = field.partition(".")[0].partition("[")[0]
        if argument not in takes.parameters:
            raise InvalidArgument(
                f"The lock name {name!r} speaks of {{{field}}}, but the function has no argument "
                f"{argument!r}."
            )
        arguments.append(argument)
    return arguments


def _refuse_unpassable(pass_as: str | None, takes: inspect.Signature) -> None:
    takes_any = any(each.kind is each.VAR_KEYWORD for each in takes.parameters.values())
    if pass_as is not None and pass_as not in takes.parameters and not takes_any:
        raise InvalidArgument(
            f"The grant is to be passed as {pass_as!r}, but the function has no such argument."
        )


def _require(arguments: list[str], bound: inspect.BoundArguments, *, of: str) -> None:
    for argument in arguments:
        if argument not in bound.arguments:
            raise TypeError(f"{of}() needs the argument {argument!r}: its lock is named after it.")
