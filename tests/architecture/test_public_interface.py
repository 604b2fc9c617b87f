"""Programs written against a release keep working: its interface may only grow."""

import json
import os
import subprocess
import sys

import pytest

from tests.released import RELEASES, ROOT
from tests.released.interface import differences

SCRIPT = """
import json
from tests.released import interface

with interface.project():
    intact = interface.compare()

    import celery, coordination, dashboard.urls
    from coordination.membership import ring

    Queue = type(coordination.queue("a"))
    Queue.__name__ = "RenamedQueue"
    Queue.added = lambda self: None
    del Queue.peek, ring.slot_of, coordination.models.CacheDeadLetter.read_reason
    coordination.barrier = lambda name, *, size, **options: None
    celery.current_app.tasks.pop("coordination.counter.get")
    dashboard.urls.urlpatterns[:] = [
        each for each in dashboard.urls.urlpatterns if getattr(each, "name", "") != "login"
    ]
    print(json.dumps({"intact": intact, "damaged": interface.compare()}))
"""


@pytest.fixture(scope="module")
def breaks():
    """Return what the comparison reports for each release, before and after `SCRIPT`'s damage."""
    environment = {key: it for key, it in os.environ.items() if key != "DJANGO_SETTINGS_MODULE"}
    process = subprocess.run(
        [sys.executable, "-c", SCRIPT],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stderr
    return json.loads(process.stdout)


@pytest.mark.parametrize("version", RELEASES)
def test_the_released_interface_is_intact(breaks, version):
    assert breaks["intact"][version] == []


def test_removals_are_reported_and_a_renamed_class_is_not(breaks):
    reported = breaks["damaged"]["0.1.0"]

    assert {
        "python: coordination.queue > peek: removed",
        "python: coordination.membership.ring.slot_of: removed",
        "python: coordination.barrier: parties was removed",
        "options: barrier(owner=ada): removed",
        "tasks: coordination.counter.get: removed",
        "task_responses: counter.get (ok) value: removed",
        "routes: dashboard.urls dashboard:login /login/: removed",
    } <= set(reported)
    assert [it for it in reported if "coordination.queue >" in it and "peek" not in it] == []


def test_a_removal_is_reported_only_for_the_releases_that_had_the_name(breaks):
    reported = {version for version, it in breaks["damaged"].items() if "read_reason" in str(it)}

    assert reported == RELEASES.keys() - {"0.1.0"}


@pytest.mark.parametrize(
    ("released", "current", "reasons"),
    [
        ("(a, b=1)", "(a, b=1, c=2, *, d=3)", []),
        ("(a, /, *, b)", "(renamed, b=1)", []),
        ("(a=...)", "(a=5)", []),
        ("(a, b=1)", "(a, **options)", ["b was removed"]),
        ("(a, b=1)", "(a, *, b=1)", ["b changed its position"]),
        ("(a=1)", "(a)", ["a became required"]),
        ("(a=1)", "(a=2)", ["the default of a changed"]),
        ("(a)", "(a, *, b)", ["b is new and required"]),
        ("(*names)", "()", ["*names was removed"]),
        ("(a)", "async (a)", ["was (a), is async (a)"]),
        ("= 'busy'", "= 'held'", ["was = 'busy', is = 'held'"]),
        ("", "()", ["was an attribute, is ()"]),
    ],
)
def test_only_changes_that_break_a_caller_are_reported(released, current, reasons):
    assert differences(released, current) == reasons
