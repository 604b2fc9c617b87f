"""Fenced and versioned models pass their contract tests on MySQL."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.connections.mariadb import DRIVER

ROOT = Path(__file__).resolve().parents[4]


def test_contract_of_guarded_rows_holds_on_mysql(mariadb, tmp_path):
    settings = {
        "INSTALLED_APPS": ["coordination", "tests.support.guarded"],
        "DATABASES": {"default": mariadb.create_database()},
        "COORDINATION": {
            "STORES": {"database": {"BACKEND": "database", "USING": "default"}},
            "DEFAULT": "database",
        },
    }
    lines = [f"{name} = {value!r}\n" for name, value in settings.items()]
    (tmp_path / "mysql_settings.py").write_text(DRIVER + "".join(lines))

    done = subprocess.run(
        [sys.executable, "-m", "tests.support.guarded.on_mysql"],
        cwd=ROOT,
        env=os.environ | {"DJANGO_SETTINGS_MODULE": "mysql_settings", "PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stdout[-300:] + done.stderr
    assert int(done.stdout.splitlines()[-1]) > 80
