"""Finds the tests that are marked `guarantee`, and whether `make test` runs them.

It asks pytest itself, in a subprocess that loads this module as a plugin.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
REPORT_VARIABLE = "CONCORD_GUARANTEE_REPORT"

_collected = []


class MarkedTest(NamedTuple):
    test: str
    guarantee: str | None
    """None if the marker lacks `name=`."""
    is_quick: bool


def collect(folder):
    """Return the marked tests. Only their files are collected, which starts no server."""
    paths = sorted((ROOT / "tests").rglob("test_*.py"))
    marked = [path for path in paths if b"mark.guarantee" in path.read_bytes()]
    if not marked:
        return []
    report = folder / "guarantees.json"
    inherited = {name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--collect-only", "-qq", "-p", __name__, "--run=quick"]
        + [str(path) for path in marked],
        cwd=ROOT,
        env=inherited | {REPORT_VARIABLE: str(report)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
    return [MarkedTest(*row) for row in json.loads(report.read_text())]


def pytest_itemcollected(item):
    _collected.append(item)


def pytest_collection_finish(session):
    running = [case for case in session.items if not _is_disabled(case)]
    quick = set(_markers(running))
    rows = [[*marker, marker in quick] for marker in dict.fromkeys(_markers(_collected))]
    Path(os.environ[REPORT_VARIABLE]).write_text(json.dumps(rows))


def _markers(cases):
    """Yield the test and the guarantee's name for each marker of these cases."""
    for case in cases:
        for marker in case.iter_markers("guarantee"):
            yield case.nodeid.partition("[")[0], marker.kwargs.get("name")


def _is_disabled(case):
    return any(case.get_closest_marker(name) for name in ("skip", "xfail"))
