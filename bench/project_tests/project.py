"""A project made by `startproject`, whose tests never call Concord."""

import os
import re
import resource
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from django.db import connection

CONCORD_SETTINGS = 'INSTALLED_APPS += ["coordination"]\nCOORDINATION = {"NODE": "shop"}\n'
_ROOT = Path(__file__).resolve().parents[2]
_TESTS = """
from django.contrib.auth.models import User
from django.test import TestCase, TransactionTestCase

def create_user(self):
    User.objects.create(username="ada")

class One(TestCase):
    test = create_user

class Ten(TransactionTestCase):
    pass

for number in range(10):
    setattr(Ten, f"test_{number}", create_user)
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class SuiteTimes:
    """The times of one `manage.py test`. `tests_s` excludes start-up and database creation."""

    cpu_s: float
    tests_s: float


def postgresql_settings(**overrides: object) -> str:
    """Return the settings that put the project on the benchmark's PostgreSQL."""
    keys = ("ENGINE", "NAME", "HOST", "PORT", "USER", "PASSWORD")
    database = {key: connection.settings_dict[key] for key in keys} | overrides
    return f'DATABASES["default"] = {database!r}\n'


def create_project(folder: Path, settings: str) -> None:
    """Create the project in a new `folder`, and append `settings` to its settings module."""
    folder.mkdir(parents=True)
    run_python(folder, "-m", "django", "startproject", "mysite", ".")
    with (folder / "mysite/settings.py").open("a") as module:
        module.write(settings)
    (folder / "mysite/tests.py").write_text(_TESTS)


def run_tests(folder: Path, test_class: str) -> SuiteTimes:
    """Run the test class `One` or `Ten`."""
    before = _children_cpu_s()
    output = run_python(folder, "manage.py", "test", "--noinput", f"mysite.tests.{test_class}")
    (seconds,) = re.findall(r"Ran \d+ tests? in ([\d.]+)s", output)
    return SuiteTimes(cpu_s=_children_cpu_s() - before, tests_s=float(seconds))


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def project_environment() -> dict[str, str]:
    """Return an environment without DJANGO_SETTINGS_MODULE and PYTHONDONTWRITEBYTECODE."""
    return {"PATH": os.environ["PATH"], "PYTHONPATH": str(_ROOT)}


def run_python(folder: Path, *arguments: str) -> str:
    """Run Python in the project, and return its output. Raises CalledProcessError."""
    command = [sys.executable, *arguments]
    return subprocess.check_output(
        command, cwd=folder, env=project_environment(), stderr=subprocess.STDOUT, text=True
    )
