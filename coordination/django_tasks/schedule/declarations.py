"""`@periodic`, which declares the schedule of a task."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta, tzinfo
from typing import TYPE_CHECKING, Any, Final, Never, TypeVar

from django.conf import settings

from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import unknown_message

if TYPE_CHECKING:
    from coordination.django_tasks.framework import Task
    from coordination.django_tasks.schedule.timetables import Timetable

T = TypeVar("T", bound="Task[..., Any]")


@dataclass(frozen=True, slots=True)
class PeriodicTask:
    """A task that `@periodic` has declared."""

    task: Task[..., Any]
    timetable: Timetable
    module_spec: object
    """Identifies one import of the task's module: a reload creates a new spec."""
    replaced: tuple[Timetable, ...]
    """The schedules of earlier tasks with the same dotted path, which never run."""


_declared: Final[dict[str, PeriodicTask]] = {}


def periodic(
    cron: str | None = None,
    *,
    every: float | timedelta | None = None,
    timezone: str | tzinfo | None = None,
    **unknown: Never,
) -> Callable[[T], T]:
    """Enqueue the decorated task on a schedule. Put it above `@task`, in an app's `tasks.py`.

    However many copies of `concord run` there are, each run is enqueued once. After downtime, one
    missed run is made up. A run is skipped while an earlier one has not started, and cancels the
    earlier runs that wait for a retry. The task stays as it is, and must need no arguments.

    Args:
        cron: five fields, such as `"0 4 * * *"`, or a nickname, such as "@daily".
        every: instead of `cron`, the seconds between runs.
        timezone: the zone of `cron`. The default is TIME_ZONE.

    Raises:
        InvalidArgument: an argument is invalid, or the task already has a schedule.
    """
    from coordination.django_tasks.schedule.timetables import parse

    for name in unknown:
        raise InvalidArgument(unknown_message("argument", name, ("cron", "every", "timezone")))
    timetable = parse(cron=cron, every=every, timezone=timezone, default_zone=settings.TIME_ZONE)

    def declare(task: T) -> T:
        _check_task(task)
        _declared[task.module_path] = _declaration(task, timetable)
        return task

    return declare


def periodic_tasks(*backends: str) -> dict[str, PeriodicTask]:
    """Return the imported periodic tasks of these backends, or of all, by their dotted paths."""
    return {
        name: declared
        for name, declared in sorted(_declared.items())
        if not backends or declared.task.backend in backends
    }


def _declaration(task: Task[..., Any], timetable: Timetable) -> PeriodicTask:
    module_spec = getattr(sys.modules.get(task.func.__module__), "__spec__", None)
    known = _declared.get(task.module_path)
    replaced: tuple[Timetable, ...] = ()
    if known is not None and known.module_spec is module_spec:
        replaced = (*known.replaced, known.timetable)
    return PeriodicTask(task, timetable, module_spec=module_spec, replaced=replaced)


def _check_task(task: object) -> None:
    from coordination.django_tasks.framework import Task

    if not isinstance(task, Task):
        raise InvalidArgument(
            f"periodic takes a Django task, not {short_repr(task)}. Put @periodic above @task."
        )
    known = _declared.get(task.module_path)
    if known is not None and known.task.func is task.func:
        raise InvalidArgument(
            f"Task {task.module_path} already has the schedule '{known.timetable}', and can have "
            "only one. Declare a second task that calls it."
        )
    context = [None] if task.takes_context else []
    try:
        inspect.signature(task.func, follow_wrapped=False).bind(*context)
    except TypeError as error:
        raise InvalidArgument(
            f"Periodic task {task.module_path} is enqueued without arguments, and would be "
            f"{error}. Give the parameter a default."
        ) from None
