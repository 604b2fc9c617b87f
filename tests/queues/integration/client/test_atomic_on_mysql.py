"""On MySQL, a consumer cannot end a stuck handler's transaction, so the thread must roll back."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.connections.mariadb import DRIVER, mariadb
from tests.support.deadlines import GENEROUS_S

__all__ = ["mariadb"]


@pytest.mark.core
def test_thread_that_has_timed_out_commits_nothing(mariadb, settings, tmp_path, pytestconfig):
    redis = settings.COORDINATION["STORES"]["redis"] | {"OPTIONS": {"DEADLINE": GENEROUS_S}}
    project = {
        "INSTALLED_APPS": ["coordination"],
        "DATABASES": {"default": mariadb.create_database()},
        "COORDINATION": {"STORES": {"redis": redis}},
    }
    lines = [f"{name} = {value!r}\n" for name, value in project.items()]
    (tmp_path / "mysql_settings.py").write_text(DRIVER + "".join(lines))

    done = subprocess.run(
        [sys.executable, "-m", "tests.support.queues.on_mysql"],
        cwd=pytestconfig.rootpath,
        env=os.environ | {"DJANGO_SETTINGS_MODULE": "mysql_settings", "PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {"redriven": 1}
