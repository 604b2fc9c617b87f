"""`enqueue_many()`, which enqueues any number of calls of a task, and a final step after them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext
from typing import Any, Final, NamedTuple, cast

from coordination.connections.django_db.database import in_transaction
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import results
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.follow_ups import new_groups
from coordination.django_tasks.follow_ups.groups import COUNT_NAMES
from coordination.django_tasks.framework import Task, TaskResult, TaskResultStatus
from coordination.django_tasks.message_body import (
    GROUP,
    UNIQUE,
    TaskCall,
    new_normalizer,
    normalized,
    plain_call,
    serialize_arguments,
    serialize_call,
)
from coordination.django_tasks.options import options_of, require_arguments
from coordination.django_tasks.publishing import body_of, check_follow_up
from coordination.django_tasks.unique.enqueuing import WaitingTask
from coordination.django_tasks.unique.keys import key_digest
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.kernel.iterables import bounded, is_in_memory
from coordination.kernel.json_values import BoundedNormalizer
from coordination.kernel.reprs import short_repr
from coordination.queues.client import op_ids

ITERATOR_BYTES_MAX: Final = 512 * 1024 * 1024
"""The size of all arguments that an iterator may yield, because they are kept until it ends."""
_TEST_BACKENDS: Final = ("ImmediateBackend", "DummyBackend")


class _Arguments(NamedTuple):
    args: tuple[Any, ...]
    kwargs: Mapping[str, Any]


def enqueue_many[**P, T](
    task: Task[P, T],
    calls: Iterable[Mapping[str, Any] | tuple[Any, ...]],
    *,
    then: Task[..., Any] | None = None,
    then_kwargs: Mapping[str, Any] | None = None,
) -> list[TaskResult[P, T]]:
    """Enqueue many calls of a task in one transaction, or in the caller's.

    Args:
        task: the task of each part. It may come from `using()`.
        calls: for each part, a dict of keyword arguments or a tuple of positional ones. An iterator
            may yield 1,000,000 calls and 512 MiB, and a list may have more.
        then: a task that is enqueued exactly once, after every part has ended. It gets the keyword
            arguments `succeeded` and `failed`. A cancelled, stopped, expired or discarded part
            counts as failed.
        then_kwargs: further keyword arguments of `then`.

    Returns:
        The parts' results, in the order of the calls.

    Raises:
        InvalidArgument, TypeError, ValueError: a call is invalid, and nothing is enqueued. The
            message names its position. Also raises the errors of `enqueue()`.
    """
    _check_task(task, "task")
    final_kwargs = _final_kwargs(then, then_kwargs)
    backend = task.get_backend()
    if not isinstance(backend, QueueBackend):
        return _enqueue_in_loop(task, calls, then, final_kwargs)
    backend.publisher.check_enqueuable(task)
    final_step = None if then is None else _final_step(then, final_kwargs)
    return cast("list[TaskResult[P, T]]", _BulkEnqueue(backend, task, final_step).run(calls))


class _BulkEnqueue:
    """One call of `enqueue_many()` for a `QueueBackend`."""

    def __init__(
        self, backend: QueueBackend, task: Task[..., Any], final_step: TaskCall | None
    ) -> None:
        self._backend = backend
        self._task = task
        self._final_step = final_step
        self._group_id = op_ids.new()

    def run(self, given: Iterable[Any]) -> list[TaskResult[..., Any]]:
        backend = self._backend
        within = backend.publisher.joined_database(self._task.queue_name) or backend.database
        calls, bodies = self._serialize(given, within)
        # The caller's own transaction keeps Django's errors, which its retry loop knows.
        errors = nullcontext() if in_transaction(within) else translate_connection_errors(within)
        with errors, read_committed(within):
            if options_of(self._task).unique is None:
                parts = [WaitingTask(id_, call) for id_, call in calls.items()]
                backend.publisher.enqueue_all(calls, within=within, bodies=bodies)
            else:
                parts = self._join_or_enqueue(calls)
            if self._final_step is not None:
                new_groups.create(
                    self._group_id,
                    [part.id for part in parts],
                    self._final_step,
                    task=self._task.module_path,
                    prunable_at=results.first_prune_at(plain_call(self._task, (), {})),
                    results_database=backend.database,
                    using=within,
                )
        return [self._result(id_, part) for id_, part in zip(calls, parts, strict=True)]

    def _serialize(
        self, given: Iterable[Any], within: str
    ) -> tuple[dict[str, TaskCall], dict[str, str]]:
        """Return each call and its message's body, by the id of a new task."""
        task = self._task
        template = options_of(task).unique
        usual = serialize_call(task, (), {})
        serialized = []
        normalizer = new_normalizer()
        for position, (args, kwargs) in enumerate(_checked_calls(task, given, normalizer)):
            try:
                own = serialize_arguments(task, args, kwargs, normalizer)
                if template is not None:
                    own[UNIQUE] = key_digest(template, usual, args, kwargs)
            except (TypeError, ValueError) as error:
                raise _at_position(error, position) from error
            serialized.append(own)
        usual = serialize_call(task, (), {})  # again, because the calls may have taken long to come
        if self._final_step is not None:
            usual = {**usual, GROUP: [within, self._group_id]}
        calls = {op_ids.new(): {**usual, **own} for own in serialized}
        bodies = {}
        for position, (id_, call) in enumerate(calls.items()):
            try:
                bodies[id_] = body_of(call)
            except ValueError as error:
                raise _at_position(error, position) from error
        return dict(calls), bodies

    def _join_or_enqueue(self, calls: Mapping[str, TaskCall]) -> list[WaitingTask]:
        by_key: dict[str, WaitingTask] = {}
        for id_, call in calls.items():
            if call[UNIQUE] not in by_key:
                by_key[call[UNIQUE]] = self._backend.publisher.join_or_enqueue(id_, call)
        return [by_key[call[UNIQUE]] for call in calls.values()]

    def _result(self, new_id: str, part: WaitingTask) -> TaskResult[..., Any]:
        if part.id != new_id:
            return results.joined_result(part.id, part.call)
        return self._backend.publisher.announce(part.id, part.call, self._task)


def _enqueue_in_loop[**P, T](
    task: Task[P, T],
    calls: Iterable[Any],
    then: Task[..., Any] | None,
    final_kwargs: Mapping[str, Any],
) -> list[TaskResult[P, T]]:
    kinds = {kind.__name__ for kind in type(task.get_backend()).__mro__}
    if then is not None and kinds.isdisjoint(_TEST_BACKENDS):
        raise InvalidArgument(
            f"then={then.module_path} would never run, because TASKS[{task.backend!r}] cannot tell "
            "when the parts have ended. Set its BACKEND to coordination.django_tasks.QueueBackend."
        )
    checked = []
    normalizer = new_normalizer()
    for position, call in enumerate(_checked_calls(task, calls, normalizer)):
        try:
            serialize_arguments(task, *call, normalizer)
        except (TypeError, ValueError) as error:
            raise _at_position(error, position) from error
        checked.append(call)
    parts = [task.enqueue(*args, **kwargs) for args, kwargs in checked]
    if then is not None and all(part.is_finished for part in parts):
        succeeded = sum(part.status == TaskResultStatus.SUCCESSFUL for part in parts)
        then.enqueue(**final_kwargs, succeeded=succeeded, failed=len(parts) - succeeded)
    return parts


def _checked_calls(
    task: Task[..., Any], calls: Iterable[Any], normalizer: BoundedNormalizer
) -> Iterator[_Arguments]:
    """Yield each call. The caller passes its arguments to `normalizer`, which sums their sizes."""
    if isinstance(calls, str | bytes | Mapping) or not isinstance(calls, Iterable):
        raise InvalidArgument(
            f"calls must be an iterable of dicts or tuples, not {short_repr(calls)}. For one call, "
            "pass a list with one item."
        )
    shapes = set()
    is_lazy = not is_in_memory(calls)
    for position, call in enumerate(bounded(calls, what="calls")):
        if is_lazy and normalizer.size > ITERATOR_BYTES_MAX:
            raise InvalidArgument(
                f"A call takes at most {ITERATOR_BYTES_MAX} bytes of arguments from an iterator, "
                f"but `calls` has more before calls[{position}]. Split the batch, or pass a list."
            )
        if isinstance(call, tuple):
            arguments = _Arguments(call, {})
        elif isinstance(call, dict | Mapping):
            arguments = _Arguments((), call)
        else:
            raise InvalidArgument(
                f"calls[{position}] must be a dict of keyword arguments or a tuple of positional "
                f"ones, not {short_repr(call)}. Write a single argument as (value,)."
            )
        if (shape := (len(arguments.args), *arguments.kwargs)) not in shapes:
            require_arguments(task, *arguments, what=f"calls[{position}]")
            shapes.add(shape)
        yield arguments


def _at_position(error: Exception, position: int) -> Exception:
    kind = type(error) if isinstance(error, CoordinationError) else TypeError
    if isinstance(error, ValueError) and kind is TypeError:
        kind = InvalidArgument
    return kind(f"calls[{position}] cannot be enqueued, so none was: {error}")


def _check_task(task: object, name: str) -> None:
    if not isinstance(task, Task):
        raise InvalidArgument(
            f"{name} must be a Django task, not {short_repr(task)}. Decorate its function with "
            "@task, and pass it without calling it."
        )


def _final_kwargs(then: Task[..., Any] | None, given: Mapping[str, Any] | None) -> dict[str, Any]:
    if then is None:
        if given is not None:
            raise InvalidArgument("then_kwargs needs then=, the task that gets those arguments.")
        return {}
    _check_task(then, "then")
    if not isinstance(given, Mapping | None):
        raise InvalidArgument(f"then_kwargs must be a dict, not {short_repr(given)}.")
    kwargs = dict(given or {})
    for name in kwargs.keys() & COUNT_NAMES:
        raise InvalidArgument(
            f"then_kwargs must not have {name!r}, because Concord passes that count. Rename it."
        )
    what = "then_kwargs, with `succeeded` and `failed`,"
    require_arguments(then, (), kwargs | dict.fromkeys(COUNT_NAMES, 0), what=what)
    normalized(kwargs, "then_kwargs")
    return kwargs


def _final_step(then: Task[..., Any], kwargs: Mapping[str, Any]) -> TaskCall:
    """Return the call of a final step, after every check that could fail it later."""
    check_follow_up(then, "then")
    body_of(serialize_call(then, (), {**kwargs, **dict.fromkeys(COUNT_NAMES, 2**31)}))
    return plain_call(then, (), kwargs)
