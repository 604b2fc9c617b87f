"""Celery tasks that take and return JSON. They return errors as data and raise only on bugs."""

import inspect
import logging
from collections.abc import Callable
from typing import Any

from celery import shared_task

from coordination.exceptions import CoordinationError, InvalidArgument

logger = logging.getLogger(__name__)

# The task is redelivered if its worker is killed, but not if it raises.
DURABLE_TASK_OPTIONS: dict[str, Any] = {
    "acks_late": True,
    "reject_on_worker_lost": True,
    "acks_on_failure_or_timeout": True,
    "max_retries": 0,
    "serializer": "json",
}


def json_task(name: str, function: Callable[..., dict[str, Any]]) -> Any:
    """Declare the Celery task `name`, through which other services call `function` with JSON.

    The task returns the function's result or its error as a dict. `op_id` defaults to the task id,
    which makes a redelivered message idempotent. Invalid arguments are also rejected in the sending
    process, if the task is registered there.
    """
    signature = inspect.signature(function)
    has_op_id = "op_id" in signature.parameters

    def check_arguments(*args: Any, **kwargs: Any) -> None:
        arguments = {"op_id": None, **kwargs} if has_op_id else kwargs
        try:
            signature.bind(*args, **arguments)
        except TypeError as error:
            raise InvalidArgument(f"{name}{_format_signature(signature)}: {error}.") from None

    def checked_call(*args: Any, **kwargs: Any) -> dict[str, Any]:
        check_arguments(*args, **kwargs)
        return function(*args, **kwargs)

    def task(self: Any, *args: Any, **kwargs: Any) -> dict[str, Any]:
        if has_op_id:
            kwargs.setdefault("op_id", self.request.id)
        return call_for_response(checked_call, *args, **kwargs)

    task.__name__, task.__doc__ = function.__name__, function.__doc__
    # Celery validates the arguments of `apply_async` by calling `__header__`.
    options: dict[str, Any] = {
        **DURABLE_TASK_OPTIONS,
        "name": name,
        "__header__": staticmethod(check_arguments),
    }
    declare: Any = shared_task(bind=True, ignore_result=False, **options)
    return declare(task)


def call_for_response(
    function: Callable[..., dict[str, Any]], *args: Any, **kwargs: Any
) -> dict[str, Any]:
    """Call `function` and return its result, or its CoordinationError, as a task response."""
    try:
        return {"ok": True, "code": "ok", **function(*args, **kwargs)}
    except CoordinationError as error:
        if isinstance(error, InvalidArgument):
            # Without a result backend, the caller never sees the response.
            logger.warning("A task was called with invalid arguments: %s", error)
        return error_response(error)


def _format_signature(signature: inspect.Signature) -> str:
    """Format a signature without its annotations."""
    empty = inspect.Parameter.empty
    plain = [each.replace(annotation=empty) for each in signature.parameters.values()]
    return str(signature.replace(parameters=plain, return_annotation=empty))


def error_response(error: CoordinationError) -> dict[str, Any]:
    """Return the task response for an error."""
    return {"ok": False, "code": error.code, "applied": error.applied, "message": str(error)}
