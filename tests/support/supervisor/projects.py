"""A minimal user project in a temporary folder, and supervisors that run in the background."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil

from tests.support.waiting import until

ROOT = Path(__file__).resolve().parents[3]
MANAGE = """
import os, sys
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "orders.settings")
from django.core.management import execute_from_command_line
execute_from_command_line(sys.argv)
"""
SETTINGS = """
import pathlib, sys

def refuse_default_broker(event, arguments):
    if event == "socket.getaddrinfo" and arguments[1] == 5672:
        pathlib.Path("tried-default-broker").touch()
        raise OSError("Celery's default broker")

sys.addaudithook(refuse_default_broker)
SECRET_KEY = "only-for-tests"
INSTALLED_APPS = ["coordination", "orders"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
COORDINATION = {"NODE": "orders"}
"""


class UserProject:
    """The project `orders`, on SQLite unless `settings` says otherwise."""

    def __init__(self, folder, settings="", files=None, environment=None):
        self.folder = folder
        self.environment = {**os.environ, "PYTHONPATH": str(ROOT), **(environment or {})}
        del self.environment["DJANGO_SETTINGS_MODULE"]
        standard = {"manage.py": MANAGE, "orders/__init__.py": ""}
        standard["orders/settings.py"] = SETTINGS + settings
        for name, text in (standard | (files or {})).items():
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / name).write_text(text)

    def manage(self, *arguments):
        return subprocess.run(
            [sys.executable, "manage.py", *arguments],
            cwd=self.folder, env=self.environment, capture_output=True, text=True, check=False,
            timeout=100,
        )  # fmt: skip

    def copy_tables(self):
        """Give a project on SQLite Concord's tables, which saves the seconds of `migrate`."""
        (self.folder / "db.sqlite3").write_bytes(_migrated_file())

    def shell(self, code):
        return self.manage("shell", "--no-imports", "-c", code)

    def run(self, *arguments):
        command = [sys.executable, "manage.py", "concord", "run", *arguments]
        return in_background(command, self.folder, self.environment)

    @property
    def tried_default_broker(self):
        return (self.folder / "tried-default-broker").exists()


@cache
def _migrated_file():
    with TemporaryDirectory() as folder:
        done = UserProject(Path(folder)).manage("migrate")
        assert done.returncode == 0, done.stderr
        return Path(folder, "db.sqlite3").read_bytes()


class BackgroundSupervisor:
    """A running supervisor and its log."""

    def __init__(self, process, log):
        self.process, self._log = process, log

    @property
    def output(self):
        return self._log.read_text()

    def wait_for(self, text, count=1):
        until(lambda: self.output.count(text) >= count, repr(text), within_s=90)

    def children(self):
        return psutil.Process(self.process.pid).children()

    def descendants(self):
        return psutil.Process(self.process.pid).children(recursive=True)

    def stop(self):
        self.process.terminate()
        return self.process.wait(60)


@contextmanager
def in_background(command, folder, environment=None) -> Iterator[BackgroundSupervisor]:
    """Run a supervisor in a session of its own, as in a terminal, and kill it afterwards."""
    log = folder / "supervisor.log"
    with log.open("w") as output:
        process = subprocess.Popen(
            command, cwd=folder, env=environment, stdout=output, stderr=output,
            start_new_session=True,
        )  # fmt: skip
    try:
        yield BackgroundSupervisor(process, log)
    except AssertionError as error:
        error.add_note(log.read_text())
        raise
    finally:
        process.kill()
        process.wait()
