"""Django tasks for tests. Some log their progress to a file."""

from __future__ import annotations

from itertools import count
from pathlib import Path
from typing import Any

from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import transaction

from coordination import Postpone, Reject, locked
from coordination.django_tasks import report_progress, task_options
from coordination.django_tasks.framework import TaskContext, task
from coordination.testing.child_processes import die
from tests.support.queues.handlers import write
from tests.support.waiting import apass_time, pass_time


@task
def add(*numbers: int, **more: int) -> int:
    return sum(numbers) + sum(more.values())


@task_options(retry_on=Exception)
@task(takes_context=True)
def third_time(context: TaskContext[Any, Any], name: str) -> int:
    if context.attempt < 3:
        raise ValueError(f"{name}: not yet")
    return context.attempt


@task
async def group(name: str) -> int:
    made = await sync_to_async(Group.objects.create)(name=name)
    return made.pk


@task
def echo(value: Any) -> Any:
    return value


@task
def unspeakable() -> object:
    return object()


@task
def slow(name: str) -> str:
    write(f"begun {name}")
    pass_time(1)
    write(f"done {name}")
    return name


@task(takes_context=True)
def deadly(context: TaskContext[Any, Any]) -> int:
    if context.attempt == 1:
        die()
    return context.attempt


@task
def always_deadly() -> None:
    die()


@task(takes_context=True)
def once(context: TaskContext[Any, Any], name: str) -> str:
    """Create a group, and kill the worker as soon as that has committed."""
    Group.objects.create(name=f"{name} {context.attempt}")
    transaction.on_commit(die)
    return name


@task
def rejecting(*, rejects: bool = True) -> None:
    if rejects:
        raise Reject("no such customer")


@task
def broken(*, fails: bool = True) -> None:
    if fails:
        raise KeyError("vat_rate")


@task
@locked("{name}", on_busy="skip")
def exclusive(name: str) -> None:
    pass


@task
@locked("{name}", on_busy="skip", ttl=4)
def exclusive_after_crash(name: str, marker: str) -> str:
    if not Path(marker).exists():
        Path(marker).touch()
        die()
    return "done"


@task
def calls_exclusive(name: str) -> None:
    exclusive.call(name)


@task
def endless() -> None:
    pass_time(600)


@task
def paging(last_page: int) -> None:
    """Report for ever, but stop advancing at `last_page`."""
    for page in count():
        report_progress(min(page, last_page), note=f"try {page}")
        pass_time(0.05)


@task
async def paging_async() -> None:
    for page in count():
        report_progress(page % 50)
        await apass_time(0.05)


@task
def noted(path, line):
    with Path(path).open("a") as file:
        file.write(f"{line}\n")


@task_options(retry_on=Exception)
@task(takes_context=True)
def scripted(context, path, steps):
    """Create a group, and then take the next of `steps`. The file counts the calls."""
    noted.call(path, context.attempt)
    calls = len(Path(path).read_text().split())
    Group.objects.create(name=f"{Path(path).name} {calls}")
    match steps[calls - 1]:
        case "reject":
            raise Reject("no such customer")
        case "fail":
            raise ValueError("café")
        case "return":
            return context.attempt
        case delay:
            raise Postpone(delay)


@task_options(retry_on=Exception)
@task(takes_context=True)
async def ascripted(context, path, steps):
    return await sync_to_async(scripted.func)(context, path, steps)
