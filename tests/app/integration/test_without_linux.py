"""Stores and workers work without the facilities that only Linux has."""

import secrets

import pytest

from tests.support.app.like_macos import LIKE_MACOS
from tests.support.deadlines import GENEROUS_S
from tests.support.process_trees import assert_all_exit
from tests.support.supervisor.projects import UserProject

ROUND_TRIP = """
from coordination import queue
jobs = queue("jobs", using="rabbitmq")
jobs.publish("hello")
(message,) = jobs.reserve(wait=60)
message.ack()
print(message.body)
"""


def test_rabbitmq_and_redis_need_none_of_its_socket_options(tmp_path, rabbitmq_url, settings):
    private = {"PREFIX": secrets.token_hex(4), "OPTIONS": {"DEADLINE": GENEROUS_S}}
    stores = {
        "redis": settings.COORDINATION["STORES"]["redis"] | private,
        "rabbitmq": {"BACKEND": "rabbitmq", "LOCATION": rabbitmq_url} | private,
    }
    project = UserProject(
        tmp_path, f"COORDINATION = dict(STORES={stores!r}, DEFAULT='redis')", environment=LIKE_MACOS
    )

    done = project.shell(ROUND_TRIP)

    assert done.stdout == "hello\n", done.stderr


CONSUMERS = """
import ctypes, os, subprocess
from coordination import consumer, lock
from coordination.django_tasks.framework import task

def hides_its_name(function):
    return lambda message: function(message)

@consumer("jobs", pool="processes", concurrency=1, backoff=0.01)
@hides_its_name
def job(message):
    if message.attempts == 1:
        os._exit(3)
    subprocess.Popen(["sleep", "600"])
    print("holding the GIL", flush=True)
    ctypes.PyDLL(None).sleep(600)

@task
def greet():
    with lock("greeting"):
        print("the task ran")
"""
ENQUEUE = """
from django.core.management import call_command
from coordination import queue
from orders.consumers import greet
call_command("migrate")
queue("jobs").publish(1)
greet.enqueue()
"""


def test_process_pools_replace_crashed_children_and_die_with_the_supervisor(tmp_path):
    backend = {
        "BACKEND": "coordination.django_tasks.QueueBackend",
        "OPTIONS": {"POOL": "processes"},
    }
    files = {"orders/consumers.py": CONSUMERS}
    project = UserProject(tmp_path, f"TASKS = dict(default={backend!r})", files, LIKE_MACOS)
    done = project.shell(ENQUEUE)
    assert done.returncode == 0, done.stderr

    with project.run("--only=tasks,consume") as supervisor:
        supervisor.wait_for("the task ran")
        supervisor.wait_for("holding the GIL")
        processes = supervisor.descendants()

    assert_all_exit(processes)
    assert "forking is safe only on Linux" in supervisor.output
    assert "exited with status 3" in supervisor.output


CELERY_APP = """
from celery import Celery
app = Celery("orders")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
CELERY_TASKS = """
import sys
from celery import shared_task
from celery.signals import worker_ready
from django.db import connection

@shared_task(bind=True)
def report(self):
    facts = (connection.connection, "coordination.counter.get" in self.app.tasks)
    print("ran with", *facts, file=sys.__stdout__, flush=True)
    connection.ensure_connection()

@worker_ready.connect
def send_two(**_):
    report.delay()
    report.delay()
"""


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("app", [{}, {"orders/celery.py": CELERY_APP}], ids=["ours", "projects"])
def test_celery_pool_finds_tasks_and_closes_connections_between_them(tmp_path, settings, app):
    options = {"global_keyprefix": secrets.token_hex(4)}
    broker = f"""
CELERY_BROKER_URL = {settings.COORDINATION["STORES"]["redis"]["LOCATION"]!r}
CELERY_BROKER_TRANSPORT_OPTIONS = {options!r}
"""
    project = UserProject(tmp_path, broker, {"orders/tasks.py": CELERY_TASKS} | app, LIKE_MACOS)

    with project.run("--only=call", "--queues=celery", "--concurrency=1") as supervisor:
        supervisor.wait_for("ran with None True", count=2)
        processes = supervisor.descendants()
        assert supervisor.stop() == 0
        assert "Traceback" not in supervisor.output

    assert_all_exit(processes)


PROJECT_TESTS = """
import os, signal
from django.conf import settings
from django.db import connection
from django.test import TransactionTestCase, override_settings
from coordination import queue
from coordination.exceptions import InvalidArgument
from coordination.queues.client.execution.process_pool import PoolBroken
from coordination.runtime import testmode
from coordination.testing import ConcordTestMixin

def configuration():
    return [
        connection.settings_dict["NAME"], settings.COLOUR, settings.EMAIL_BACKEND,
        connection.settings_dict["HOST"],
        settings.CACHES["default"]["KEY_PREFIX"], str(testmode.private_directory()),
    ]

async def report(message):
    os.kill(os.getppid(), signal.SIGTERM)
    await queue("replies", using="redis").apublish(configuration())

@override_settings(COLOUR="red")
class Pool(ConcordTestMixin, TransactionTestCase):
    def setUp(self):
        self.jobs = queue("jobs", using="redis", max_attempts=1)
        self.jobs.publish(1)

    def test_child_is_isolated_with_its_test(self):
        connection.settings_dict["HOST"] = "container"  # as a fixture that starts a server does
        self.jobs.run(report, pool="processes", concurrency=1)
        (reply,) = queue("replies", using="redis").reserve()
        self.assertEqual(reply.body, configuration())

    def test_handler_must_be_importable(self):
        for handler in (lambda message: None, eval("lambda message: 0", {"__name__": "__main__"})):
            with self.assertRaisesMessage(InvalidArgument, "top level"):
                self.jobs.run(handler, pool="processes")

    def test_child_that_cannot_load_costs_no_attempt(self):
        with self.settings(), self.assertRaises(PoolBroken):
            # Django 6.1 would apply an override of this setting to this process too.
            settings.LOGGING_CONFIG = "missing.module"
            self.jobs.run(report, pool="processes", concurrency=1)
        self.assertEqual(len(self.jobs.reserve()), 1)
"""


def test_process_pool_in_a_projects_tests(tmp_path, settings):
    redis = settings.COORDINATION["STORES"]["redis"] | {"OPTIONS": {"DEADLINE": GENEROUS_S}}
    configuration = f"""
COORDINATION = dict(STORES=dict(redis={redis!r}), DEFAULT="redis")
DATABASES["default"]["TEST"] = dict(NAME="test.sqlite3", MIGRATE=False)
"""
    project = UserProject(tmp_path, configuration, {"orders/tests.py": PROJECT_TESTS}, LIKE_MACOS)

    done = project.manage("test")

    assert done.returncode == 0, done.stderr
    assert "Ran 3 tests" in done.stderr
