"""Checks for the guide to Django's tasks."""

import sys
from importlib import import_module

from django.conf import settings
from django.test import override_settings

from coordination import queue
from coordination.django_tasks import framework
from tests.support.docs.commands import run_until

if framework.task.__module__.startswith("django_tasks"):
    # Do what the guide tells the readers on Django 5.2.
    sys.modules["django.tasks"] = import_module("django_tasks")
    override_settings(INSTALLED_APPS=[*settings.INSTALLED_APPS, "django_tasks"]).enable()


def run_worker_until_finished(result):
    run_until(lambda: result.task.get_result(result.id).is_finished, "run-tasks")


def check_one_delayed_task():
    (message,) = queue("tasks.mail").peek(state="delayed")
    assert message.priority > 4


def check_failure_is_final(send_receipt):
    result = send_receipt.using(queue_name="mail").enqueue("not\nan address")

    run_worker_until_finished(result)

    result.refresh()
    assert (result.status, result.attempts, len(result.errors)) == ("FAILED", 1, 1)
    assert queue("tasks.mail").stats().dead == 1
