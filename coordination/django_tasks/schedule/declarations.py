"""`@periodic`, which declares a schedule of a task."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta, tzinfo
from typing import TYPE_CHECKING, Any, Final, Never

from django.conf import settings

from coordination.exceptions import InvalidArgument
from coordination.kernel import schedule_keys
from coordination.kernel.callables import signature
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import unknown_message

if TYPE_CHECKING:
    from coordination.django_tasks.framework import Task
    from coordination.django_tasks.schedule.timetables import Timetable


KEY_CHARS_MAX: Final = 255
_NAME: Final = re.compile(r"[^\s:]+")


@dataclass(frozen=True, slots=True, kw_only=True)
class PeriodicTask:
    """A task with one of the schedules that `@periodic` has declared for it."""

    task: Task[..., Any]
    timetable: Timetable
    name: str | None
    kwargs: Mapping[str, Any] = field(repr=False)
    module_spec: object
    """Identifies one import of the task's module: a reload creates a new spec."""
    replaced: tuple[Timetable, ...]
    """The schedules of earlier tasks with the same dotted path, which never run."""

    @property
    def key(self) -> str:
        """What identifies the schedule in its table, on pages and in `pause_schedule()`."""
        return schedule_keys.key_of(self.task.module_path, self.name)


_declared: Final[dict[str, PeriodicTask]] = {}


def periodic[T: Task[..., Any]](
    cron: str | None = None,
    *,
    every: float | timedelta | None = None,
    timezone: str | tzinfo | None = None,
    name: str | None = None,
    kwargs: Mapping[str, Any] | None = None,
    **unknown: Never,
) -> Callable[[T], T]:
    """Enqueue the decorated task on a schedule. Put it above `@task`, in an app's `tasks.py`.

    However many copies of `concord run` there are, each run is enqueued once. After downtime, one
    missed run is made up. A run is skipped while an earlier one has not started, and cancels the
    earlier runs that wait for a retry. The task stays as it is. Stack the decorator to give it
    several schedules, which are independent of each other.

    Args:
        cron: five fields, such as `"0 4 * * *"`, or a nickname, such as "@daily".
        every: instead of `cron`, the seconds between runs.
        timezone: the zone of `cron`. The default is TIME_ZONE.
        name: tells the schedules of one task apart. One of them may have none.
        kwargs: the keyword arguments of each run, which must be JSON.

    Raises:
        InvalidArgument: an argument is invalid, `kwargs` does not fit the task, or the task already
            has a schedule with this name.
    """
    from coordination.django_tasks.schedule.timetables import parse

    for argument in unknown:
        known = ("cron", "every", "timezone", "name", "kwargs")
        raise InvalidArgument(unknown_message("argument", argument, known))
    timetable = parse(cron=cron, every=every, timezone=timezone, default_zone=settings.TIME_ZONE)
    _check_name(name)
    arguments = {} if kwargs is None else _json_copy(kwargs)

    def declare(task: T) -> T:
        _check_task(task)
        module_spec = getattr(sys.modules.get(task.func.__module__), "__spec__", None)
        replaced = _drop_redefined(task, module_spec)
        new = PeriodicTask(
            task=task,
            timetable=timetable,
            name=name,
            kwargs=arguments,
            module_spec=module_spec,
            replaced=replaced,
        )
        _check_key(new)
        _check_arguments(new)
        _declared[new.key] = new
        return task

    return declare


def periodic_tasks(*backends: str) -> dict[str, PeriodicTask]:
    """Return the imported schedules of these backends, or of all, by their keys."""
    return {
        key: declared
        for key, declared in sorted(_declared.items())
        if not backends or declared.task.backend in backends
    }


def named_schedules(path: str) -> list[str]:
    """Return the keys of the named schedules of the task with this dotted path."""
    return sorted(known.key for known in _schedules_of(path) if known.name is not None)


def _schedules_of(path: str) -> list[PeriodicTask]:
    return [known for known in _declared.values() if known.task.module_path == path]


def _drop_redefined(task: Task[..., Any], module_spec: object) -> tuple[Timetable, ...]:
    """Drop the schedules of earlier tasks with this path. Return them, except after a reload."""
    dropped: list[Timetable] = []
    for known in _schedules_of(task.module_path):
        if known.task.func is not task.func:
            del _declared[known.key]
            if known.module_spec is module_spec:
                dropped += [*known.replaced, known.timetable]
    return tuple(dropped)


def _check_name(name: object) -> None:
    if name is None:
        return
    if not (isinstance(name, str) and name.isprintable() and _NAME.fullmatch(name)):
        raise InvalidArgument(
            f"A schedule's name must be a str without spaces or colons, not {short_repr(name)}. "
            'Pass a short word, such as name="eu".'
        )


def _json_copy(kwargs: object) -> dict[str, Any]:
    """Return a copy of the arguments. An error does not quote them, because they may be secret."""
    from coordination.django_tasks.message_body import normalized

    if not isinstance(kwargs, Mapping):
        raise InvalidArgument(
            f"A schedule's kwargs must be a dict, not a {type(kwargs).__name__}. Write it as "
            'kwargs={"region": "eu"}.'
        )
    copy = {}
    for keyword, value in kwargs.items():
        try:
            copy[keyword] = normalized(value, "it")
        except (TypeError, ValueError) as error:
            raise InvalidArgument(
                f"A schedule's kwargs must be JSON, but kwargs[{short_repr(keyword)}] is not "
                f"({error}). Pass it as a str or a number, or compute it in the task."
            ) from None
    return copy


def _check_task(task: object) -> None:
    from coordination.django_tasks.framework import Task

    if not isinstance(task, Task):
        raise InvalidArgument(
            f"periodic takes a Django task, not {short_repr(task)}. Put @periodic above @task."
        )


def _check_key(new: PeriodicTask) -> None:
    if len(new.key) > KEY_CHARS_MAX:
        raise InvalidArgument(
            f"The schedule {new.key} has {len(new.key)} characters, and may have {KEY_CHARS_MAX}. "
            "Choose a shorter name."
        )
    if (known := _declared.get(new.key)) is not None:
        naming = "without a name" if new.name is None else f"named {new.name!r}"
        raise InvalidArgument(
            f"Task {new.task.module_path} already has the schedule '{known.timetable}' {naming}. "
            'Give each of its schedules a name of its own, as in @periodic(..., name="eu").'
        )


def _check_arguments(new: PeriodicTask) -> None:
    function = new.task.func
    inner = inspect.unwrap(function, stop=_may_consume_arguments)
    context = [None] if new.task.takes_context else []
    try:
        signature(function, follow_wrapped=False).bind(*context, **new.kwargs)
        # A decorator may supply the arguments that are missing, as `@locked(pass_as=...)` does.
        signature(inner, follow_wrapped=False).bind_partial(*context, **new.kwargs)
    except TypeError as error:
        raise InvalidArgument(
            f"Periodic task {new.key} cannot be called with its schedule's kwargs: {error}. Make "
            "kwargs= match the task's parameters, or give a parameter a default."
        ) from None


def _may_consume_arguments(wrapper: Callable[..., Any]) -> bool:
    """Return False for `@locked` and `@atomic`, which pass on every argument."""
    module = getattr(wrapper, "__globals__", {}).get("__name__", "")
    return module.partition(".")[0] not in ("coordination", "contextlib")
