"""The dashboard and the admin work with any user model."""

import json
import os
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from tests.support.setups.launching import new_database

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("field", "actor", "use_tz"),
    [("UUIDField", str(uuid.UUID(int=7)), True), ("IntegerField", "0", False)],
)
def test_actions_record_a_username_that_is_not_text(tmp_path, field, actor, use_tz):
    environment = {key: it for key, it in os.environ.items() if key != "DJANGO_SETTINGS_MODULE"}
    with new_database(os.environ["DATABASE_URL"]) as database:
        settings = {
            "DATABASES": {"default": database},
            "COORDINATION": {"NODE": "people"},
            "USE_TZ": use_tz,
        }
        module = "tests.support.app.custom_user_project"
        process = subprocess.run(
            [sys.executable, "-m", module, json.dumps(settings), field],
            cwd=tmp_path,
            env=environment | {"PYTHONPATH": str(ROOT), "TZ": "America/Chicago"},
            capture_output=True,
            text=True,
            check=False,
        )

    assert process.returncode == 0, process.stderr
    assert json.loads(process.stdout) == [actor, actor]
