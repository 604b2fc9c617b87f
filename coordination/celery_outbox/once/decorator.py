"""The decorator `@once`. It can be applied before `django.setup()`."""

import inspect
from collections.abc import Callable
from functools import partial, wraps
from typing import Any, Final, cast, overload

from django.db import DEFAULT_DB_ALIAS

from coordination.exceptions import InvalidArgument
from coordination.kernel.callables import signature
from coordination.kernel.reprs import short_repr

_MARK: Final = "_concord_once"


@overload
def once[F: Callable[..., Any]](function: F, /) -> F: ...
@overload
def once[F: Callable[..., Any]](*, using: str = DEFAULT_DB_ALIAS) -> Callable[[F], F]: ...
def once(function: Any = None, /, *, using: str = DEFAULT_DB_ALIAS) -> Any:
    """Make a Celery task's database effects happen once for each task id.

    Put it under `@shared_task`. The function runs in one transaction with a record of the task's
    id and result. A duplicate waits for that transaction, and returns the same result. An exception
    or a retry rolls it back. A direct call of the function is only atomic.

    Args:
        using: the database of the transaction.
    """
    if function is None:
        return partial(once, using=using)
    _validate(function, using)

    @wraps(function)
    def run_once(*args: Any, **kwargs: Any) -> Any:
        from coordination.celery_outbox.once import running  # which needs the models

        return running.run(run_once, partial(function, *args, **kwargs), using=using)

    # Celery checks a call's arguments by the signature, and does not follow `__wrapped__`.
    vars(run_once).update({_MARK: True, "__signature__": signature(function)})
    return run_once


def has_once(task: Any) -> bool:
    """Return whether a Celery task's function has `@once`."""
    return cast("bool", getattr(task.run, _MARK, False))


def _validate(function: Any, using: object) -> None:
    if not isinstance(using, str):
        raise InvalidArgument(f"@once(using={short_repr(using)}) must name an alias in DATABASES.")
    if not callable(function):
        raise InvalidArgument(
            f"@once takes no positional argument, such as {short_repr(function)}. To name a "
            "database, write @once(using=...)."
        )
    if any(base.__module__.startswith("celery.") for base in type(function).__mro__):
        raise InvalidArgument(
            "@once is above the task's decorator, where a worker would never call it. Put it "
            "under @shared_task or @app.task."
        )
    checks = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
    if any(check(function) for check in checks):
        raise InvalidArgument(
            f"@once needs a plain function, but the body of {function.__qualname__} would run "
            "after the transaction. Call it from a plain function, with async_to_sync() if it is "
            "async."
        )
