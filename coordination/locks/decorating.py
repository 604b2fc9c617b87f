"""`locked`: a function that runs while it holds a lock named after its arguments."""

import functools
import inspect
import random
import string
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack, ExitStack
from enum import StrEnum
from typing import Any, Literal, ParamSpec, Protocol, TypeVar, cast, overload

from asgiref.sync import iscoroutinefunction
from celery import Task, current_task
from celery.exceptions import Reject, Retry
from celery.local import Proxy

from coordination.exceptions import InvalidArgument, LockTimeout
from coordination.kernel.callables import signature
from coordination.kernel.reprs import short_repr
from coordination.locks.api import Lock, lock
from coordination.locks.grant import Grant
from coordination.locks.options import options_of
from coordination.locks.types import Kind, Resource

P = ParamSpec("P")
R = TypeVar("R")

RETRY_S = (1.0, 3.0)
"""Between which a busy task is tried again, so that those who met do not meet again."""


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

    def decorate(function: Callable[P, Any]) -> Callable[P, Any]:
        called = _lockable(function)
        takes = signature(function)
        named_after = _arguments_of(name, takes)
        _refuse_unpassable(pass_as, takes)

        def lock_of(*args: Any, **kwargs: Any) -> Lock:
            bound = takes.bind_partial(*args, **kwargs)
            bound.apply_defaults()
            _require(named_after, bound, of=called)
            wait = {} if choice is OnBusy.WAIT else {"wait": 0}
            return lock(name.format(**bound.arguments), **{**options, **wait})

        def given(kwargs: dict[str, Any], grant: Grant) -> dict[str, Any]:
            return kwargs if pass_as is None else {**kwargs, pass_as: grant}

        if iscoroutinefunction(function):

            @functools.wraps(function)
            async def acall(*args: P.args, **kwargs: P.kwargs) -> Any:
                async with AsyncExitStack() as held:
                    try:
                        grant = await held.enter_async_context(lock_of(*args, **kwargs))
                    except LockTimeout as busy:
                        _skip(choice, busy)
                        return None
                    return await function(*args, **given(kwargs, grant))

            return acall

        @functools.wraps(function)
        def call(*args: P.args, **kwargs: P.kwargs) -> Any:
            with ExitStack() as held:
                try:
                    grant = held.enter_context(lock_of(*args, **kwargs))
                except LockTimeout as busy:
                    _skip(choice, busy)
                    return None
                return function(*args, **given(kwargs, grant))

        return call

    return decorate


def _lockable(function: Callable[..., Any]) -> str:
    """What it is called. Raises InvalidArgument for what would run without the lock."""
    if isinstance(function, Proxy | Task):
        raise InvalidArgument(
            "locked stands above what makes this a Celery task, so workers would run it without "
            "the lock: put it beneath, next to the function."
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
    try:
        return OnBusy(choice)
    except ValueError:
        known = ", ".join(repr(each.value) for each in OnBusy)
        raise InvalidArgument(
            f"on_busy must be one of {known}, not {short_repr(choice, 40)}."
        ) from None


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
