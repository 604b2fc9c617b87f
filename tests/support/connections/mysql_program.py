"""Runs a module in a process whose default database is MySQL, and whose store is Redis."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.connections.mariadb import DRIVER
from tests.support.deadlines import GENEROUS_S


@pytest.fixture
def run_on_mysql(mariadb, settings, tmp_path, pytestconfig):
    """Return a function that runs a module, and returns the JSON that it prints."""

    def run(module, **extra_settings):
        redis = settings.COORDINATION["STORES"]["redis"] | {"OPTIONS": {"DEADLINE": GENEROUS_S}}
        project = {
            "INSTALLED_APPS": ["coordination"],
            "DATABASES": {"default": mariadb.create_database()},
            "COORDINATION": {"STORES": {"redis": redis}, "DEFAULT": "redis"},
        }
        lines = [f"{name} = {value!r}\n" for name, value in (project | extra_settings).items()]
        (tmp_path / "mysql_settings.py").write_text(DRIVER + "".join(lines))

        done = subprocess.run(
            [sys.executable, "-m", module],
            cwd=pytestconfig.rootpath,
            env=os.environ
            | {"DJANGO_SETTINGS_MODULE": "mysql_settings", "PYTHONPATH": str(tmp_path)},
            capture_output=True,
            text=True,
            check=False,
        )

        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    return run
