"""Record the public interface, and compare the importable Concord with the record.

    python -m tests.released.interface record > tests/released/interface.json    # at a release
    python -m tests.released.interface compare

Both run a project on SQLite and need no server.
"""

import json
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import django
from celery import Celery
from django.conf import settings
from django.core.management import call_command

from tests.released import python_api, signatures

RECORD = Path(__file__).with_suffix(".json")
CONTRIB = ("admin", "auth", "contenttypes", "sessions", "messages", "staticfiles")


@contextmanager
def project():
    with TemporaryDirectory() as folder:
        apps = [f"django.contrib.{name}" for name in CONTRIB]
        apps += ["django_celery_beat", "coordination", "dashboard"]
        settings.configure(
            SECRET_KEY="only-for-tests",
            INSTALLED_APPS=apps,
            STATIC_URL="static/",
            ROOT_URLCONF="coordination.http.urls",
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder}/db"}},
            COORDINATION={"NODE": "orders"},
        )
        django.setup()
        call_command("migrate", "coordination", verbosity=0)
        Celery("orders", broker="memory://", fixups=[]).autodiscover_tasks(apps, force=True)
        yield


def _project_sections():
    from tests.released import project_api

    return {section.__name__: dict(section()) for section in project_api.SECTIONS}


def record():
    return {"python": python_api.record()} | _project_sections()


def compare():
    """Return every difference from the record that could break a program. Additions pass."""
    released, current = json.loads(RECORD.read_text()), _project_sections()
    current["python"] = {route: python_api.follow(route) for route in released["python"]}
    return [
        f"{section}: {name}: {reason}"
        for section, entries in released.items()
        for name, description in entries.items()
        for reason in differences(description, current[section].get(name))
    ]


def differences(released, current):
    if current is None:
        return ["removed"]
    for prefix in ("(", "async ("):
        if released.startswith(prefix) and current.startswith(prefix):
            old, new = released.removeprefix("async "), current.removeprefix("async ")
            return list(signatures.incompatibilities(old, new))
    # An attribute may become a constant, but not a method.
    if released == current or (not released and not current.startswith(("(", "async ("))):
        return []
    return [f"was {released or 'an attribute'}, is {current or 'an attribute'}"]


if __name__ == "__main__":
    action = {"record": record, "compare": compare}[sys.argv[1]]
    with project():
        print(json.dumps(action(), indent=1, sort_keys=True))
