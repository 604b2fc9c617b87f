"""Programs written against the released commit keep working: its interface may only grow."""

import json
import os
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from tests.released.interface import differences

ROOT = Path(__file__).resolve().parents[2]


def breaks_after(change=""):
    """Return what the comparison reports in a new process that first runs the code `change`."""
    script = (
        "import json\nfrom tests.released import interface\nwith interface.project():\n"
        + textwrap.indent(textwrap.dedent(change), "    ")
        + "\n    print(json.dumps(interface.compare()))"
    )
    environment = {key: it for key, it in os.environ.items() if key != "DJANGO_SETTINGS_MODULE"}
    process = subprocess.run(
        [sys.executable, "-c", script],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stderr
    return json.loads(process.stdout)


def test_the_released_interface_is_intact():
    assert breaks_after() == []


def test_removals_are_reported_and_a_renamed_class_is_not():
    breaks = breaks_after("""
        import celery, coordination, dashboard.urls
        from coordination.membership import ring

        Queue = type(coordination.queue("a"))
        Queue.__name__ = "RenamedQueue"
        Queue.added = lambda self: None
        del Queue.peek, ring.slot_of
        coordination.barrier = lambda name, *, size, **options: None
        celery.current_app.tasks.pop("coordination.counter.get")
        dashboard.urls.urlpatterns[:] = [
            each for each in dashboard.urls.urlpatterns if getattr(each, "name", "") != "login"
        ]
    """)

    assert {
        "python: coordination.queue > peek: removed",
        "python: coordination.membership.ring.slot_of: removed",
        "python: coordination.barrier: parties was removed",
        "options: barrier(owner=ada): removed",
        "tasks: coordination.counter.get: removed",
        "task_responses: counter.get (ok) value: removed",
        "routes: dashboard.urls dashboard:login /login/: removed",
    } <= set(breaks)
    assert [each for each in breaks if "coordination.queue >" in each and "peek" not in each] == []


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
