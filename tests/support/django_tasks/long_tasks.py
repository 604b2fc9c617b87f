"""Tasks that report their progress, and run until something ends them."""

import asyncio
import threading
from contextlib import suppress
from pathlib import Path

from django.contrib.auth.models import Group
from django.db import connection

from coordination import Postpone, Reject
from coordination.django_tasks import TaskCancelled, report_progress, stop, task_options
from coordination.django_tasks.framework import task
from tests.support.waiting import apass_time, pass_time

OWN_TIMEOUT_S = 0.5


def log(path, line):
    with Path(path).open("a") as file:
        file.write(f"{line}\n")


def keep_reporting(path):
    try:
        while True:
            report_progress(1, total=2, note="working")
            pass_time(0.01)
    except Exception as error:
        report_progress(2, total=2, note="cleaning up")
        log(path, type(error).__name__)
        raise


@task
def reporting(path):
    Group.objects.create(name="written")
    keep_reporting(path)


@task
async def areporting(path):
    report_progress(1, total=2, note="working")
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        await apass_time(0.01)
        report_progress(2, total=2, note="cleaning up")
        log(path, "CancelledError")
        raise


@task
def querying():
    report_progress(1)
    try:
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_sleep(600)")
    finally:
        Group.objects.create(name="cleaned up")


@task
def stubborn():
    report_progress(1)
    while True:
        with suppress(Exception):
            pass_time(600)
        with suppress(Exception):
            report_progress(2)


@task_options(timeout=OWN_TIMEOUT_S)
@task
def timed(path):
    keep_reporting(path)


@task_options(timeout=OWN_TIMEOUT_S)
@task
async def atimed(path):
    await areporting.acall(path)


@task_options(timeout=OWN_TIMEOUT_S)
@task
def slow_to_clean_up(path):
    log(path, "start")
    try:
        pass_time(600)
    finally:
        pass_time(1)
        log(path, "end")


@task_options(timeout=600)
@task
def patient():
    pass_time(2 * OWN_TIMEOUT_S)
    return threading.Thread().daemon


@task(takes_context=True)
def stopped_unawares(context, ending):
    """End in some way after a stop, before the worker has noticed that."""
    assert stop(context.task_result.id)
    errors = {
        "fail": KeyError,
        "postpone": Postpone(600),
        "reject": Reject("no"),
        "exit": SystemExit,
    }
    if ending in errors:
        raise errors[ending]


@task(takes_context=True)
def counting(context, *notes, fails=False, postpones=False):
    if context.attempt == 1:
        for done, note in enumerate(notes, start=1):
            report_progress(done, total=len(notes), note=note)
    if postpones:
        raise Postpone(600)
    if fails:
        raise TaskCancelled("without a request, this is an error like any other")
