"""A project whose database is one migration short of today's format."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager

import psycopg
import pytest

from tests.released import extract, is_in_history
from tests.support.adoption.matrix import RELEASED_PYTHON
from tests.support.environment import missing

BEFORE_FORMAT_10 = "0105_unique_batches"
START = "import django; django.setup()\n"


def sql(project, text, *params):
    url = os.environ["DATABASE_URL"]
    with psycopg.connect(url, dbname=project.database["NAME"], autocommit=True) as connection:
        cursor = connection.execute(text, params or None)
        return cursor.fetchall() if cursor.description else []


def has_format_10(project):
    return sql(project, "SELECT to_regclass('concord_format_10') IS NOT NULL") == [(True,)]


def manage(project, *arguments):
    """Run a command that may fail."""
    return subprocess.run(
        [sys.executable, "-m", "django", *arguments],
        cwd=project.folder,
        env=project.environment(),
        capture_output=True,
        text=True,
        check=False,
    )


class Release:
    """Runs a project on an earlier release."""

    def __init__(self, project, version):
        if not is_in_history(version):
            missing(f"release {version} in a full git clone")
        self._project = project
        self._tree = project.folder / version
        self._tree.mkdir()
        extract(version, self._tree, "coordination")

    @contextmanager
    def running(self, *arguments):
        environment = self._project.environment()
        environment["PYTHONPATH"] = f"{self._tree}{os.pathsep}{environment['PYTHONPATH']}"
        process = subprocess.Popen(
            [RELEASED_PYTHON, *arguments], cwd=self._project.folder, env=environment
        )
        try:
            yield process
        finally:
            process.send_signal(signal.SIGKILL)
            process.wait()

    def run(self, code):
        with self.running("-c", START + code) as process:
            assert process.wait(200) == 0


@pytest.fixture
def bare_project(project):
    """The project without an app of its own, in which every release can run."""
    project.settings["INSTALLED_APPS"] = ["coordination"]
    del project.settings["TASKS"], project.settings["CACHES"]
    return project


@pytest.fixture
def old_project(bare_project, migrated):
    bare_project.python("-m", "django", "migrate", "coordination", BEFORE_FORMAT_10)
    return bare_project
