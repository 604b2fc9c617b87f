"""Every process of a project with the admin imports Concord's admin pages, so they stay light."""

import re
import subprocess
import sys

import pytest

SCRIPT = """
import sys

import django
from django.conf import settings

settings.configure(
    INSTALLED_APPS=[
        "django.contrib.admin.apps.SimpleAdminConfig",
        "django.contrib.auth",
        "django.contrib.contenttypes",
        "coordination",
    ],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()
before = set(sys.modules)

import coordination.admin
from django.contrib import admin

assert admin.site.check(None) == []
print(*set(sys.modules) - before)
"""
HEAVY = re.compile(
    r"(celery|redis)\b"
    r"|coordination\..*\.(operations|api|client|stores\.(?!tables))"
    r"|coordination\.(?!audit)\w+\.(message_)?actions"
)


@pytest.mark.cases(quick=0)
def test_admin_pages_and_their_checks_import_no_action_store_or_client():
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stderr
    assert "coordination.queues.admin" in done.stdout.split()
    assert [name for name in done.stdout.split() if HEAVY.match(name)] == []
