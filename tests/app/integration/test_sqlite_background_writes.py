"""W162 names `transaction_mode` for each SQLite database that Concord writes in the background."""

import re

import pytest

from tests.support.supervisor.projects import UserProject

BROKER = "CELERY_BROKER_URL = 'memory://'\n"
OUTBOX = BROKER + "COORDINATION['CELERY_OUTBOX'] = True\n"
SECOND = "DATABASES['local'] = DATABASES['default'] | {'NAME': 'local.sqlite3'}\n"
POSTGRESQL = "DATABASES['default'] = {'ENGINE': 'django.db.backends.postgresql', 'NAME': 'none'}\n"
WRITE_BACK = """
CACHES = {
    "default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"},
    "rows": {"BACKEND": "coordination.caches.WriteBackCache"},
}
"""
ONLY_DEFAULT = """
class Router:
    def allow_migrate(self, db, app_label, **hints):
        return db == "default"

DATABASE_ROUTERS = [Router()]
"""
ONCE = "from coordination import once\n\n@once\ndef bill(): ...\n"
PARTICIPANT = """
from coordination import participant

@participant("note", using="local", mode="last")
def note(tx): ...
"""
WARN = """
from coordination.health.checks.jobs import check_sqlite_transaction_mode
print(*check_sqlite_transaction_mode(None))
"""


def named(output):
    return re.findall(r"'transaction_mode': 'IMMEDIATE' to DATABASES\['(\w+)'\]", output)


def test_migrate_names_the_mode_once_the_outbox_is_on(tmp_path):
    migrated = UserProject(tmp_path, OUTBOX).manage("migrate", "--plan")

    assert (migrated.returncode, named(migrated.stderr)) == (0, ["default"])
    assert "the Celery outbox" in migrated.stderr


CASES = {
    "nothing": ("", {}, []),
    "celery alone": (BROKER, {"orders/tasks.py": "# coordination, at once()"}, []),
    "immediate": (
        OUTBOX + "DATABASES['default']['OPTIONS'] = {'transaction_mode': 'IMMEDIATE'}",
        {},
        [],
    ),
    "outbox in two": (OUTBOX + SECOND, {}, ["default", "local"]),
    "outbox beside postgresql": (OUTBOX + SECOND + POSTGRESQL, {}, ["local"]),
    "outbox routed": (OUTBOX + SECOND + ONLY_DEFAULT, {}, ["default"]),
    "once": (BROKER, {"orders/tasks.py": ONCE}, ["default"]),
    "write-back": (WRITE_BACK, {}, ["default"]),
    "beat": (
        BROKER + "CELERY_BEAT_SCHEDULER = 'coordination.workers.beat.SharedScheduler'",
        {},
        ["default"],
    ),
    "celery api": (BROKER + "COORDINATION['CONTINUATIONS'] = ['orders.*']", {}, ["default"]),
    "shared commits": (
        SECOND + POSTGRESQL + "COORDINATION['ATOMIC_DATABASES'] = ['default', 'local']",
        {},
        ["local"],
    ),
    "participant": (SECOND + POSTGRESQL, {"orders/participants.py": PARTICIPANT}, ["local"]),
    "unused beside postgresql": (SECOND + POSTGRESQL, {}, []),
}


@pytest.mark.cases(ci=2)
@pytest.mark.parametrize(("source", "files", "aliases"), CASES.values(), ids=CASES)
def test_each_background_writer_is_noticed(tmp_path, source, files, aliases):
    checked = UserProject(tmp_path, source, files).shell(WARN)

    assert (checked.returncode, named(checked.stdout)) == (0, aliases), checked.stderr
