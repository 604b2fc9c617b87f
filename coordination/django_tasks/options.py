"""`@task_options`, which gives one task its own retries, limits and handler for failures."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, Never

from coordination.django_tasks.core.attempt_rules import Backoff, ErrorClasses, to_backoff_ms
from coordination.exceptions import InvalidArgument
from coordination.kernel import callables, durations
from coordination.kernel.name_templates import NameTemplate
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import unknown_message

if TYPE_CHECKING:
    from coordination.django_tasks.framework import Task


OPTIONS: Final = (
    "max_attempts",
    "backoff",
    "retry_on",
    "timeout",
    "unique",
    "expires",
    "on_failure",
)
_ATTRIBUTE: Final = "concord_task_options"


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskOptions:
    """The validated options of one task. None leaves an option to the task's queue."""

    max_attempts: int | None = None
    backoff_ms: int | None = None
    backoff_function: Backoff | None = None
    retry_on: ErrorClasses | None = None
    timeout_ms: int | None = None
    unique: NameTemplate | None = None
    expires_ms: int | None = None
    on_failure: Task[..., Any] | None = None


NO_OPTIONS: Final = TaskOptions()
_expiring: set[str] = set()
"""The imported tasks that have `expires`."""


def task_options[T: Task[..., Any]](
    *misplaced: Never,
    max_attempts: int | None = None,
    backoff: float | timedelta | Backoff | None = None,
    retry_on: type[BaseException] | ErrorClasses | None = None,
    timeout: float | timedelta | None = None,
    unique: str | None = None,
    expires: float | timedelta | None = None,
    on_failure: Task[..., Any] | None = None,
    **unknown: Never,
) -> Callable[[T], T]:
    """Give the decorated task options of its own. Put it above `@task`.

    An option that is omitted comes from the task's queue. Workers read the options from their code
    when the task runs. Other task backends ignore them. Each of the first three asks for retries.

    Args:
        max_attempts: how often the task may run, including the first time. 1 means at most once.
        backoff: the seconds before the first retry, which double with each further one, up to 64
            times as many or the queue's `BACKOFF_MAX` if that is more. Or a function of the
            attempt's number and its error that returns the delay, or None to give up.
        retry_on: the exception classes that lead to a retry. Any other fails the task at once,
            also `HandlerTimeout`. A crash of the process is retried all the same. Pass `Exception`
            to retry every error in a queue that has `RETRY_ON`.
        timeout: the seconds that one attempt may take.
        unique: a key such as `"index:{pk}"`, whose fields are the task's arguments. While a task
            with that key waits for its first start, `enqueue()` returns that task's result.
        expires: the seconds after it was due in which the task may start its first attempt. It
            then fails with `TaskExpired`, without running.
        on_failure: a task that is enqueued with the keyword argument `result_id`, exactly once for
            each final failure. A cancel, a stop or a purge of the waiting task is no failure.

    Raises:
        InvalidArgument: an option is invalid, or the task already has options.
    """
    from coordination.queues.client.consumer_options import ConsumerOptions
    from coordination.queues.client.options import check_count

    _reject_extra_arguments(misplaced, unknown)
    if max_attempts is not None:
        check_count(max_attempts, what="max_attempts")
    backoff_function = _backoff_function(backoff)
    backoff_ms = None
    if backoff is not None and backoff_function is None:
        backoff_ms = to_backoff_ms(backoff, what="backoff")
    error_classes = _error_classes(retry_on)
    timeout_ms = ConsumerOptions().changed({"timeout": timeout}).timeout_ms
    expires_ms = None if expires is None else durations.to_ms(expires, what="expires")
    if on_failure is not None:
        _check_handler(on_failure)

    def declare(task: T) -> T:
        _check_task(task)
        options = TaskOptions(
            max_attempts=max_attempts,
            backoff_ms=backoff_ms,
            backoff_function=backoff_function,
            retry_on=error_classes,
            timeout_ms=timeout_ms,
            unique=_unique_key(unique, task),
            expires_ms=expires_ms,
            on_failure=on_failure,
        )
        if expires_ms is not None:
            _expiring.add(task.module_path)
        # `Task.using()` makes a new task, but keeps the function.
        setattr(task.func, _ATTRIBUTE, (task.func, options))
        return task

    return declare


def options_of(task: Task[..., Any]) -> TaskOptions:
    """Return the options that `@task_options` has given a task."""
    function, options = getattr(task.func, _ATTRIBUTE, (None, NO_OPTIONS))
    # `functools.wraps` copies the attribute to the function of another task.
    return options if function is task.func else NO_OPTIONS


def expiring_tasks() -> list[str]:
    """Return the paths of the tasks with `expires` that this process has imported."""
    return sorted(_expiring)


def require_arguments(
    task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any], *, what: str
) -> None:
    """Raise InvalidArgument if a task's function could never be called with these arguments."""
    signature = callables.signature(task.func, follow_wrapped=False)  # a decorator may add some
    try:
        signature.bind(*[None] * task.takes_context, *args, **kwargs)
    except TypeError as error:
        raise InvalidArgument(
            f"{what} does not fit the task {task.module_path}{signature}: {error}. Correct the "
            "arguments, or the task's parameters."
        ) from None


def _reject_extra_arguments(misplaced: Sequence[object], unknown: Mapping[str, object]) -> None:
    if misplaced:
        raise InvalidArgument(
            f"task_options takes only keyword arguments, not {short_repr(misplaced[0])}. Write "
            "@task_options(max_attempts=3) above @task."
        )
    for name in unknown:
        raise InvalidArgument(unknown_message("option", name, OPTIONS))


def _check_handler(handler: object) -> None:
    from coordination.django_tasks.framework import Task

    if not isinstance(handler, Task):
        raise InvalidArgument(
            f"on_failure must be a Django task, not {short_repr(handler)}. Decorate its function "
            "with @task, and define it first."
        )
    require_arguments(handler, (), {"result_id": ""}, what="on_failure's argument `result_id`")


def _check_task(task: object) -> None:
    from coordination.django_tasks.framework import Task

    if not isinstance(task, Task):
        raise InvalidArgument(
            f"task_options takes a Django task, not {short_repr(task)}. Put @task_options above "
            "@task."
        )
    if options_of(task) is not NO_OPTIONS:
        raise InvalidArgument(
            f"Task {task.module_path} already has options. Pass them all to one @task_options."
        )


def _backoff_function(backoff: object) -> Backoff | None:
    if not callable(backoff):
        return None
    try:
        callables.signature(backoff).bind(1, Exception())
        is_usable = not inspect.iscoroutinefunction(backoff)
    except TypeError, ValueError:
        is_usable = False
    if not is_usable:
        raise InvalidArgument(
            f"backoff must be seconds, or a plain function of two arguments, not "
            f"{short_repr(backoff)}. Write it as `lambda attempt, error: 10 * attempt`."
        )
    return backoff


def _error_classes(retry_on: object) -> ErrorClasses | None:
    if retry_on is None:
        return None
    classes = tuple(retry_on) if isinstance(retry_on, tuple | list | set) else (retry_on,)
    for item in classes:
        if not (isinstance(item, type) and issubclass(item, BaseException)):
            raise InvalidArgument(
                f"retry_on must list exception classes, not {short_repr(item)}. Write it as "
                "retry_on=(ConnectionError, TimeoutError)."
            )
    return classes


def _unique_key(unique: object, task: Task[..., Any]) -> NameTemplate | None:
    if unique is None:
        return None
    if not isinstance(unique, str) or not unique.strip():
        raise InvalidArgument(
            f'unique must be a key such as "index:{{pk}}", not {short_repr(unique)}. Its fields '
            "are the task's arguments."
        )
    return NameTemplate(unique, task.func, what="unique key", skips_first=task.takes_context)
