import json
from pathlib import Path

import django

from coordination.django_tasks import report_progress, task_options
from tests.support.random_workload.models import Fact
from tests.support.waiting import pass_time

if django.VERSION < (6, 0):
    from django_tasks import task
else:
    from django.tasks import task

PLAIN_QUEUE = "plain"
"""It is not ATOMIC, and its MAX_ATTEMPTS is between the two `LIMITS`."""
STARTS = Path("starts.jsonl")
"""A line for each run in that queue. Unlike a `Fact`, it survives a kill and needs no server."""
LIMITS = {"hasty": 1, "patient": 4}


class Transient(Exception):
    """The error that `choosy` retries."""


class Fatal(Exception):
    """The error that `choosy` does not retry."""


@task(takes_context=True)
def work(context, fails_once):
    Fact.objects.create(kind="ran", name=context.task_result.id)
    if fails_once and context.attempt == 1:
        raise ValueError("the first attempt fails")


@task_options(unique="index:{key}")
@task
def index(key):
    Fact.objects.filter(kind="changed", name=key).update(kind="indexed")


@task_options(max_attempts=LIMITS["hasty"])
@task(takes_context=True, queue_name=PLAIN_QUEUE)
def hasty(context):
    run_for(context, steps=10)
    raise Transient


@task_options(max_attempts=LIMITS["patient"], backoff=0.05)
@task(takes_context=True, queue_name=PLAIN_QUEUE)
def patient(context):
    run_for(context, steps=2)
    raise Transient


@task_options(max_attempts=50, backoff=0.05, retry_on=Transient)
@task(takes_context=True, queue_name=PLAIN_QUEUE)
def choosy(context):
    run_for(context, steps=1)
    raise Transient if context.attempt == 1 else Fatal


@task_options(max_attempts=50, backoff=lambda attempt, error: 0.2)
@task(takes_context=True, queue_name=PLAIN_QUEUE)
def stoppable(context, steps):
    run_for(context, steps=steps)
    if context.attempt == 1:
        raise Transient


def run_for(context, *, steps):
    result = context.task_result
    with STARTS.open("a") as file:
        file.write(json.dumps([result.id, result.last_attempted_at.timestamp()]) + "\n")
    for step in range(steps):
        report_progress(step, total=steps)
        pass_time(0.05)
