"""Record a release's public interface, and compare the working tree with every record.

    python -m tests.released.interface record 0.2.0    # writes interfaces/0.2.0.json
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

from tests.released import RELEASES, extract, python_api, signatures

RECORDS = Path(__file__).with_name("interfaces")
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
        for app in ("auth", "coordination"):
            call_command("migrate", app, verbosity=0)
        Celery("orders", broker="memory://", fixups=[]).autodiscover_tasks(apps, force=True)
        yield


def _project_sections():
    from tests.released import project_api

    return {section.__name__: dict(section()) for section in project_api.SECTIONS}


def record(version):
    """Write the record of a release, from its commit. Concord must not be imported yet."""
    with TemporaryDirectory() as tree:
        sys.path.insert(0, extract(version, tree))
        with project():
            assert Path(sys.modules["coordination"].__file__).is_relative_to(tree)
            sections = {"python": python_api.record(Path(tree))} | _project_sections()
    (RECORDS / f"{version}.json").write_text(json.dumps(sections, indent=1, sort_keys=True) + "\n")


def compare():
    """Return, for each release, the differences that could break a program. Additions pass."""
    python_api.members.cache_clear()
    current, breaks = _project_sections(), {}
    for version in RELEASES:
        released = json.loads((RECORDS / f"{version}.json").read_text())
        current["python"] = {
            route: python_api.follow(route, constructor=bool(description))
            for route, description in released["python"].items()
        }
        breaks[version] = [
            f"{section}: {name}: {reason}"
            for section, entries in released.items()
            for name, description in entries.items()
            for reason in differences(description, current[section].get(name))
        ]
    return breaks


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
    match sys.argv[1:]:
        case ["record", version] if version in RELEASES:
            record(version)
        case ["compare"]:
            with project():
                print(json.dumps(compare(), indent=1))
        case _:
            sys.exit(f"usage: compare | record {{{','.join(RELEASES)}}}")
