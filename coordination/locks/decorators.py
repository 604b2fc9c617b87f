"""The `@locked` decorator: runs a function while holding a lock named after its arguments."""

import asyncio
import functools
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from enum import StrEnum
from typing import Any, Literal, Never, Protocol, overload

from asgiref.sync import iscoroutinefunction

from coordination.connections.celery.names import Proxy, Task, current_task
from coordination.exceptions import InvalidArgument, LockTimeout
from coordination.kernel.callables import layers, signature
from coordination.kernel.handler_signals import requested_delay_ms
from coordination.kernel.name_templates import NameTemplate
from coordination.kernel.names import Name, name_text
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import fold_choice
from coordination.locks import signal_receivers
from coordination.locks.api import Lock, lock
from coordination.locks.client import busy_locks, deferred_results
from coordination.locks.client.grant import Grant
from coordination.locks.client.options import (
    DEFAULT,
    NESTING_LOCK_OPTIONS,
    Seconds,
    validate_options,
)
from coordination.locks.core.types import Resource, ResourceKind
from coordination.runtime import registered_functions
from coordination.runtime.attempt_context import on_skip

# All functions that one of contextlib's decorators returns share a code object.
_CONTEXT_MANAGERS: dict[object, deferred_results.Wrapper] = {
    wrapper.__code__: wrapper for wrapper in (deferred_results.enter, deferred_results.aenter)
}


class OnBusy(StrEnum):
    """What a decorated function does when its lock is busy."""

    RAISE = "raise"
    """Raise LockTimeout at once."""
    SKIP = "skip"
    """Return None at once. Like RETRY if an earlier attempt of the same task has the lock."""
    WAIT = "wait"
    """Wait for up to `wait` seconds, then raise LockTimeout."""
    RETRY = "retry"
    """Run the task or handler again shortly, without using an attempt. Elsewhere, like RAISE."""


class SkippingDecorator(Protocol):
    """The decorator that `locked` returns when calls may be skipped, and so may return None."""

    @overload
    def __call__[**P, R](
        self, function: Callable[P, Coroutine[Any, Any, R]], /
    ) -> Callable[P, Coroutine[Any, Any, R | None]]: ...
    @overload
    def __call__[**P, R](self, function: Callable[P, R], /) -> Callable[P, R | None]: ...


@overload
def locked[**P, R](
    name: Name,
    *,
    on_busy: Literal["wait", "raise", "retry"] = ...,
    pass_as: str | None = None,
    ttl: Seconds | None = None,
    wait: Seconds | None = DEFAULT,
    shared: bool = False,
    renew: bool = True,
    max_hold: Seconds | None = DEFAULT,
    using: str | None = None,
    owner: Name | None = None,
    metadata: Mapping[str, Any] | None = None,
    reentrant: bool = False,
    guard_commits: bool = True,
    **unknown: Never,
) -> Callable[[Callable[P, R]], Callable[P, R]]: ...
@overload
def locked(
    name: Name,
    *,
    on_busy: str,
    pass_as: str | None = None,
    ttl: Seconds | None = None,
    wait: Seconds | None = DEFAULT,
    shared: bool = False,
    renew: bool = True,
    max_hold: Seconds | None = DEFAULT,
    using: str | None = None,
    owner: Name | None = None,
    metadata: Mapping[str, Any] | None = None,
    reentrant: bool = False,
    guard_commits: bool = True,
    **unknown: Never,
) -> SkippingDecorator: ...
def locked[**P](  # noqa: PLR0913
    name: Name,
    *,
    on_busy: str = OnBusy.WAIT,
    pass_as: str | None = None,
    ttl: Seconds | None = None,
    wait: Seconds | None = DEFAULT,
    shared: bool = False,
    renew: bool = True,
    max_hold: Seconds | None = DEFAULT,
    using: str | None = None,
    owner: Name | None = None,
    metadata: Mapping[str, Any] | None = None,
    reentrant: bool = False,
    guard_commits: bool = True,
    **unknown: Never,
) -> Callable[[Callable[P, Any]], Callable[P, Any]]:
    """Decorate a function, sync or async, so that it runs only while it holds a lock.

    If the function returns a coroutine, a generator, a `@contextmanager` or a streaming response,
    the lock is held until that result is finished, closed or garbage-collected.

    Args:
        name: The lock name. `{fields}` are replaced with the arguments of each call, as in
            `"order:{order_id}"` or `"doc:{self.pk}"`.
        on_busy: "wait" for up to `wait` seconds, "raise" LockTimeout, "skip" the call, or "retry"
            the task or message later.
        pass_as: The keyword argument through which the function receives its grant.

    The other options are those of `lock()`. Decorating raises InvalidArgument for bad options, and
    above a decorator that has registered the function, such as `@consumer` or `@receiver`. A call
    raises InvalidName if its arguments cannot be formatted, and the errors of `with lock(…)`.
    """
    template = name_text(name)
    if template is None:  # a bare `@locked` passes the function here
        raise InvalidArgument(
            'locked takes the name of a lock, as in @locked("order:{order_id}"), not '
            f"{short_repr(name)}."
        )
    choice = _parse_on_busy(on_busy)
    options = {
        "ttl": ttl,
        "wait": wait,
        "shared": shared,
        "renew": renew,
        "max_hold": max_hold,
        "using": using,
        "owner": owner,
        "metadata": metadata,
        "reentrant": reentrant,
        "guard_commits": guard_commits,
        **unknown,
    }
    validate_options(Resource(ResourceKind.LOCK, "checked"), options, known=NESTING_LOCK_OPTIONS)

    def decorate(function: Any) -> Any:
        if isinstance(function, classmethod | staticmethod):
            return type(function)(decorate(function.__func__))
        return _LockedFunction(function, template, choice, pass_as, options).wrapper()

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
        self._function_name = _check_lockable(function)
        self._function = function
        self._name = NameTemplate(name, function, what="lock name")
        self._on_busy = on_busy
        self._pass_as = pass_as
        self._options = options if on_busy is OnBusy.WAIT else {**options, "wait": 0}
        _check_pass_as(pass_as, signature(function))
        self._expected_wrapper = _deferred_wrapper(function, decorators=True)
        if on_busy is OnBusy.SKIP and self._expected_wrapper in (
            deferred_results.enter,
            deferred_results.aenter,
        ):
            raise InvalidArgument(
                f"{self._function_name} is a context manager, and a `with` block cannot be "
                'skipped. Use on_busy="raise" and catch LockTimeout.'
            )

    def wrapper(self) -> Callable[..., Any]:
        """Return the function that replaces the decorated one."""
        known_wrapper, wraps = (
            _deferred_wrapper(self._function, decorators=False),
            functools.wraps(self._function),
        )

        async def acall(*args: Any, **kwargs: Any) -> Any:
            return await self._acall(args, kwargs)

        def call(*args: Any, **kwargs: Any) -> Any:
            return self._call(args, kwargs)

        def enter(*args: Any, **kwargs: Any) -> Iterator[Any]:
            with deferred_results.enter(self._scope(args, kwargs)) as value:
                yield value

        async def aenter(*args: Any, **kwargs: Any) -> AsyncIterator[Any]:
            async with deferred_results.aenter(self._ascope(args, kwargs)) as value:
                yield value

        if known_wrapper is deferred_results.enter:
            return wraps(contextmanager(enter))
        if known_wrapper is deferred_results.aenter:
            return wraps(asynccontextmanager(aenter))
        return wraps(acall if known_wrapper is deferred_results.await_result else call)

    def _call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        # An event loop cannot wait for the lock here, so the async result acquires it when it runs.
        if self._expected_wrapper is not None and asyncio._get_running_loop() is not None:
            if self._expected_wrapper is deferred_results.await_result:
                return self._acall(args, kwargs)
            if self._expected_wrapper is not deferred_results.enter:
                return self._expected_wrapper(self._ascope(args, kwargs))
        held = self._lock(args, kwargs)
        # Not an ExitStack: a signal handler can raise while one takes over or releases the lock.
        try:
            try:
                grant = self._enter(held)
            except LockTimeout as busy:
                _handle_busy(self._on_busy, busy, self._function)
                return None
            result = self._run(args, kwargs, grant)
            if (wrapper := deferred_results.wrapper_for(result)) is not None:
                return deferred_results.hand_over(held, result, wrapper)
            held.__exit__(None, None, None)
        except BaseException as error:
            held.__exit__(type(error), error, error.__traceback__)
            raise
        return result

    async def _acall(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        held = self._lock(args, kwargs)
        async with AsyncExitStack() as stack:
            try:
                grant = await self._aenter(held, stack)
            except LockTimeout as busy:
                _handle_busy(self._on_busy, busy, self._function)
                return None
            result = self._run(args, kwargs, grant)
            if inspect.isawaitable(result):
                result = await result
            if (wrapper := deferred_results.wrapper_for(result)) is None:
                return result
            stack.pop_all()
            return deferred_results.hand_over(held, result, wrapper)

    @contextmanager
    def _scope(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Iterator[Any]:
        with ExitStack() as stack:
            try:
                grant = stack.enter_context(self._lock(args, kwargs))
            except LockTimeout as busy:
                _handle_busy(self._on_busy, busy, self._function)
                raise
            yield self._run(args, kwargs, grant)

    @asynccontextmanager
    async def _ascope(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> AsyncIterator[Any]:
        async with AsyncExitStack() as stack:
            grant = None
            try:
                grant = await self._aenter(self._lock(args, kwargs), stack)
            except LockTimeout as busy:
                _handle_busy(self._on_busy, busy, self._function)
            yield None if grant is None else self._run(args, kwargs, grant)

    def _enter(self, held: Lock) -> Grant:
        if self._on_busy is OnBusy.SKIP:
            return busy_locks.enter_unless_skipped(held, self._function)
        return held.__enter__()

    async def _aenter(self, held: Lock, stack: AsyncExitStack) -> Grant:
        if self._on_busy is not OnBusy.SKIP:
            return await stack.enter_async_context(held)
        grant = await busy_locks.aenter_unless_skipped(held, self._function)
        stack.push_async_exit(held)
        return grant

    def _lock(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Lock:
        return lock(self._name.format(args, kwargs), **self._options)

    def _run(self, args: tuple[Any, ...], kwargs: dict[str, Any], grant: Grant) -> Any:
        if self._pass_as is not None:
            kwargs = {**kwargs, self._pass_as: grant}
        return self._function(*args, **kwargs)


def _deferred_wrapper(
    function: Callable[..., Any], *, decorators: bool
) -> deferred_results.Wrapper | None:
    """Return a wrapper that keeps the lock held until the function's lazy result has finished.

    A lazy result is a coroutine, an async generator or a context manager. Its type is inferred from
    the function's definition, without a call. Return None if the definition shows none of these.
    """
    for layer in layers(function, decorators=decorators):
        if iscoroutinefunction(layer):
            return deferred_results.await_result
        if inspect.isasyncgenfunction(layer):
            return deferred_results.aiterate
        if inspect.isfunction(layer) and layer.__code__ in _CONTEXT_MANAGERS:
            return _CONTEXT_MANAGERS[layer.__code__]
    return None


def _check_lockable(function: Callable[..., Any]) -> str:
    """Check that `@locked` can protect the function, and return the function's name.

    Raises InvalidArgument if the function could run without the lock: it is a generator function,
    or `@locked` is placed above a decorator that has registered it. The same is raised for
    an object that is not callable.
    """
    if not callable(function):
        raise InvalidArgument(
            f"@locked decorates a function, not a {type(function).__name__}. If another decorator "
            "produced that object, put @locked beneath that decorator, next to the function."
        )
    function_name: str = getattr(function, "__name__", type(function).__name__)
    for layer in layers(function, decorators=True):
        if type(layer) is functools.partial:
            break  # a new function for direct calls, not a stack of decorators
        if isinstance(layer, Proxy | Task):
            raise InvalidArgument(
                "@locked is above the Celery task decorator, so workers would run the task "
                "without the lock. Put @locked beneath it, next to the function."
            )
        if decorator := registered_functions.decorator_of(layer):
            raise InvalidArgument(
                f"@locked is above {decorator}, so Concord would run {function_name} without the "
                "lock. Put @locked beneath it, next to the function."
            )
        if signal_receivers.is_receiver(layer):
            raise InvalidArgument(
                f"@locked is above @receiver, or {function_name} is connected to a signal already, "
                "so the signal would run it without the lock. Put @locked beneath @receiver, or "
                "connect only the locked function."
            )
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise InvalidArgument(
            f"{function_name} is a generator function, so its body would run after the lock is "
            "released. Use `with lock(…)` inside it instead of @locked."
        )
    return function_name


def _handle_busy(choice: OnBusy, busy: LockTimeout, function: object) -> None:
    """Handle a busy lock: return if the call should be skipped, otherwise raise."""
    if choice is OnBusy.SKIP and requested_delay_ms(busy) is None:
        on_skip.get()(function)
        return
    task: Any = current_task
    if choice is OnBusy.RETRY:
        if task and not task.request.called_directly:
            raise busy_locks.resend(task, task.request, busy)
        raise busy_locks.postponing(busy)
    raise busy


def _parse_on_busy(choice: str) -> OnBusy:
    for each in OnBusy:
        if fold_choice(choice) == each:
            return each
    known = ", ".join(repr(each.value) for each in OnBusy)
    raise InvalidArgument(f"on_busy must be one of {known}, not {short_repr(choice, 40)}.")


def _check_pass_as(pass_as: str | None, function_signature: inspect.Signature) -> None:
    accepts_any_keyword = any(
        each.kind is each.VAR_KEYWORD for each in function_signature.parameters.values()
    )
    if (
        pass_as is not None
        and pass_as not in function_signature.parameters
        and not accepts_any_keyword
    ):
        raise InvalidArgument(
            f"pass_as={pass_as!r} is not an argument of the function. Add that argument to "
            "receive the grant."
        )
