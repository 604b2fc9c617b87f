"""Tasks that a timeout, a crash, a stop or a deploy cuts off. A file logs what they have done."""

import asyncio
from contextlib import suppress
from pathlib import Path

from django.contrib.auth.models import Group
from django.db import transaction

from coordination.django_tasks import TaskCancelled, report_progress, stop, task_options
from coordination.django_tasks.framework import task
from coordination.testing.child_processes import die
from tests.support.django_tasks.long_tasks import log
from tests.support.waiting import auntil, pass_time, until


def lines(path):
    return Path(path).read_text().split() if Path(path).exists() else []


def is_released(path):
    return Path(f"{path}.go").exists()


def release(path):
    Path(f"{path}.go").touch()


@task_options(timeout=2)
@task
def timed_hook(path):
    return hooked.call(path, "hang")


@task
def hooked(path, ending):
    """Commit a row, and then hang, exit or crash in a hook."""

    def hook():
        log(path, "committed")
        match ending:
            case "hang":
                pass_time(600)
            case "exit":
                raise SystemExit
            case "crash":
                die()

    Group.objects.create(name="paid")
    transaction.on_commit(hook)
    return "receipt"


@task
def crashing_early():
    Group.objects.create(name="paid")
    die()


@task
def exporting(path, *, reports=True, swallows=False):
    """Lock the group "export", and work until the test releases the task."""
    log(path, "start")
    with transaction.atomic():
        Group.objects.select_for_update().filter(name="export").first()
        log(path, "locked")
        try:
            while not is_released(path):
                if reports:
                    report_progress(1)
                pass_time(0.02)
        except Exception as error:
            log(path, "stop" if isinstance(error, TaskCancelled) else type(error).__name__)
            if not swallows:
                raise
        Group.objects.create(name="result")
    return "done"


@task
async def aexporting(path, *, swallows=False):
    log(path, "start")
    log(path, "locked")
    with suppress(*[asyncio.CancelledError] * swallows):
        await auntil(lambda: is_released(path))
    await Group.objects.acreate(name="result")
    return "done"


@task(takes_context=True)
def stopping_itself(context, path):
    log(path, "start")
    assert stop(context.task_result.id)
    until(lambda: report_progress(1) or is_released(path))
