"""On Django 6, a system check names the project's modules that import from the backport."""

import os

import django
import pytest

from tests.support.supervisor.projects import ROOT, UserProject

pytestmark = pytest.mark.cases(oldest="all")


SETTINGS = """
INSTALLED_APPS += ["django_tasks", "library"]
TASKS = {"default": {"BACKEND": "coordination.django_tasks.QueueBackend"}}
"""
THIRD_PARTY = {
    "vendor/library-1.0.dist-info/METADATA": "Name: library\nVersion: 1.0",
    "vendor/library/__init__.py": "import django_tasks.signals",
}
NOT_IMPORTED_YET = {
    "orders/tasks.py": "from django_tasks import task",
    "orders/receivers.py": "def connect():\n    from django_tasks.signals import task_finished",
    "orders/management/commands/poll.py": "from django_tasks.exceptions import *",
}


def check(folder, files):
    files = THIRD_PARTY | files
    for name in files:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
    path = os.pathsep.join([str(ROOT), str(folder / "vendor")])
    done = UserProject(folder, SETTINGS, files, {"PYTHONPATH": path}).manage("check")
    assert done.returncode == 0, done.stderr
    return done.stderr


@pytest.mark.skipif(django.VERSION < (6, 0), reason="the backport's app registers the check")
def test_options_are_checked_although_no_module_imports_the_tasks(tmp_path):
    entry = {"BACKEND": "coordination.django_tasks.QueueBackend", "OPTIONS": {"ATOMIC": "true"}}
    done = UserProject(tmp_path, f"TASKS = dict(default={entry!r})", {}).manage("check")
    assert "concord.E070" in done.stderr


def test_own_modules_are_named_only_where_django_has_tasks(tmp_path):
    output = check(tmp_path, NOT_IMPORTED_YET)

    is_reported = "concord.W276" in output
    assert is_reported == (django.VERSION >= (6, 0))
    if is_reported:
        assert ": orders.management.commands.poll, orders.receivers, orders.tasks. " in output


@pytest.mark.skipif(django.VERSION < (6, 0), reason="the backport is the only framework")
def test_import_by_a_third_party_is_not_reported(tmp_path):
    assert "W276" not in check(tmp_path, {"orders/tasks.py": "from django.tasks import task"})
