"""Runs each attempt at a project's code in a copy of the worker's context, which is then dropped.

The active language and time zone, and every other `asgiref.local.Local`, are context variables.
Database connections belong to the thread, and so outlast an attempt.
"""

from collections.abc import Callable
from contextvars import Context, ContextVar, copy_context
from copy import copy
from functools import partial, wraps
from typing import Any, Final

from django.conf import settings
from django.core.cache import caches
from django.db import connections

from coordination.runtime import hand_overs

_CHANGED_IN_PLACE: Final = {
    "current_context": "decimal",
    "current_scope": "sentry_sdk.scope",
    "decimal_context": "decimal",  # without its C extension
    "isolation_scope": "sentry_sdk.scope",
}
"""The variables whose values must be copied too: each name, and the module of the value's class."""

_client_registries: list[Any] = [caches]
_is_worker_job: Final = ContextVar("concord_worker_job", default=False)
_is_in_attempt: Final = ContextVar("concord_in_attempt", default=False)
on_skip: Final = ContextVar[Callable[[object], None]]("concord_on_skip", default=lambda _: None)
"""Receives each function that `@locked` skips during the current attempt."""


def keep_clients(registry: object) -> None:
    """Keep the clients that attempts create in `registry`, a `BaseConnectionHandler` of Django."""
    _client_registries.append(registry)


def run_attempt[T](function: Callable[..., T], /, *args: Any) -> T:
    """Call `function` with an empty query log, and discard its changes to the context."""
    hand_overs.mark()
    if settings.DEBUG:
        _clear_query_logs()
    context = copy_context()
    for variable, value in context.items():
        if _CHANGED_IN_PLACE.get(variable.name) == type(value).__module__:
            context.run(variable.set, copy(value))
    context.run(_is_in_attempt.set, True)
    try:
        return context.run(function, *args)
    finally:
        _adopt_clients(context)


def run_worker_job[T](job: Callable[[], T]) -> T:
    """Run a worker's `job`, in which each call of an `attempt_in_worker` function is an attempt."""
    return run_attempt(partial(_run_marked, job, is_worker_job=True))


def is_worker_job() -> bool:
    """Return whether Concord's own code is running a worker's job."""
    return _is_worker_job.get()


def is_in_attempt() -> bool:
    """Return whether one of Concord's workers runs the current code, such as a task."""
    return _is_in_attempt.get()


def attempt_in_worker[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Decorate a function that runs the project's code either in a worker, or for its caller.

    Only within `run_worker_job` is it an attempt. Elsewhere, also within such an attempt, it shares
    its caller's context.
    """

    @wraps(function)
    def run(*args: P.args, **kwargs: P.kwargs) -> T:
        if not _is_worker_job.get():
            return function(*args, **kwargs)
        call = partial(function, *args, **kwargs)
        return run_attempt(partial(_run_marked, call, is_worker_job=False))

    return run


def _run_marked[T](call: Callable[[], T], *, is_worker_job: bool) -> T:
    _is_worker_job.set(is_worker_job)
    return call()


def _clear_query_logs() -> None:
    for connection in connections.all(initialized_only=True):
        if not connection.force_debug_cursor:  # assertNumQueries() is counting
            connection.queries_log.clear()


def _adopt_clients(context: Context) -> None:
    for registry in _client_registries:
        variable = registry._connections._storage._data
        clients = context.get(variable)
        if clients is not None and clients is not variable.get(None):
            variable.set(clients)
