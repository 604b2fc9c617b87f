"""CELERY_OUTBOX and `@once` work on SQLite and MySQL, with a real worker."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.connections.mariadb import DRIVER
from tests.support.security.key_rotation import KEYS


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("vendor", ["sqlite", "mysql"])
def test_tasks_are_sent_claimed_resent_and_pruned(vendor, own_redis, tmp_path, request):
    if vendor == "mysql":
        database = request.getfixturevalue("mariadb").create_database()
    else:
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "db.sqlite3")}
    own_redis.enable_aof()
    project = {
        "INSTALLED_APPS": ["django.contrib.auth", "django.contrib.contenttypes", "coordination"],
        "DATABASES": {"default": database},
        "COORDINATION": {
            "NODE": "local",
            "CELERY_OUTBOX": True,
            "ENCRYPTION": {"KEYS": KEYS},
            "CREATE_GROUPS": False,
            "STORES": {"redis": {"BACKEND": "redis", "LOCATION": own_redis.url}},
            "DEFAULT": "redis",
        },
        "CELERY_BROKER_URL": own_redis.url,
        "CELERY_TASK_DEFAULT_QUEUE": "shop",
        "DECRYPTED": {"KEYS": KEYS, "ENCRYPT": False},
        "FOLDER": str(tmp_path),
    }
    lines = [f"{name} = {value!r}\n" for name, value in project.items()]
    (tmp_path / "portable_settings.py").write_text(DRIVER + "".join(lines))
    variables = {"DJANGO_SETTINGS_MODULE": "portable_settings", "PYTHONPATH": str(tmp_path)}

    done = subprocess.run(
        [sys.executable, "-m", "tests.support.celery_outbox.portable"],
        cwd=request.config.rootpath,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {
        "duplicate's result": "first",
        "effects": ["committed", "crashed", "first", "read-only", "vanished"],
        "rows": [
            ["committed", "succeeded", 1, 0, 0],
            ["crashed", "succeeded", 2, 0, 1],
            ["once", "succeeded", 1, 0, 0],
            ["once", "succeeded", 1, 0, 0],
            ["vanished", "succeeded", 1, 1, 0],
        ],
        "records": 1,
        "rows after pruning": 0,
    }, done.stderr
