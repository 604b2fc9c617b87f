"""Tasks that have one effect, and can be held at each stage of their run."""

import json
import os
from pathlib import Path

from django.db import transaction

from coordination.django_tasks import report_progress, task_options
from coordination.django_tasks.framework import task
from tests.support.random_workload.models import Fact
from tests.support.waiting import pass_time

PLAIN = "default"
ATOMIC = "atomic"
PARTS = "parts"
"""The queue that is purged."""
STAGES = ("before its effect", "after its effect", "in its hook")
LOG = Path("stages.jsonl")
"""Unlike a `Fact`, a line of this file survives a rollback and a kill."""


class Declined(Exception):
    """The error of a task that is told to fail."""


@task(queue_name=ATOMIC)
def finish(name, succeeded, failed):
    pass


@task(queue_name=ATOMIC)
def report(result_id):
    pass


@task_options(on_failure=report)
@task(takes_context=True)
def job(context, *, held_at=None, gate=None, seconds=0, fails=False):
    """Wait at the stage `held_at` for `seconds`, and until the file `gate` exists."""
    result_id = context.task_result.id

    def reach(stage):
        if stage == held_at:
            log(result_id, "held")
            pass_time(seconds)
            while gate and not Path(gate).exists():
                report_progress(0)  # in a thread, only this call can be interrupted
                pass_time(0.05)

    log(result_id, "started")
    reach("before its effect")
    Fact.objects.create(kind="effect", name=result_id)
    reach("after its effect")
    if fails:
        raise Declined
    transaction.on_commit(lambda: reach("in its hook"))


@task_options(timeout=1, on_failure=report)
@task(takes_context=True)
def timed_job(context, **plan):
    job.func(context, **plan)


@task_options(on_failure=report, unique="{key}", expires=2)
@task(takes_context=True, queue_name=PARTS)
def part(context, key, **plan):
    job.func(context, **plan)


def log(result_id, event):
    with LOG.open("a") as file:
        file.write(json.dumps([result_id, event, os.getpid()]) + "\n")


def logged(event):
    """Return the task's id and its process's id for each time that the event was logged."""
    lines = LOG.read_text().split("\n")[:-1]  # the last one may be incomplete
    return [(id_, pid) for id_, name, pid in map(json.loads, lines) if name == event]
