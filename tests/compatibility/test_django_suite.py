"""The installed Django's own tests of transactions pass with ATOMIC_DATABASES."""

import json
import os
import secrets
import subprocess
import sys
from contextlib import ExitStack
from importlib import metadata

import pytest

from tests.support.adoption.matrix import ROOT
from tests.support.django_suite.sources import extract_tests, source_archive
from tests.support.scratch_databases import scratch_database

pytestmark = [pytest.mark.timeout(900), pytest.mark.cases(oldest="all", newest="all")]

SUPPORT = "tests.support.django_suite"
#: Each label for `runtests.py`, and the fewest of its tests that must pass: about nine in ten.
PASSED_MIN = {
    "transactions": 75,
    "transaction_hooks": 18,
    "select_for_update": 29,
    "get_or_create": 44,
    "multiple_database": 70,
    f"{SUPPORT}.spanning": 2,
}


@pytest.fixture
def runtests(tmp_path):
    return extract_tests(source_archive(metadata.version("Django")), tmp_path)


@pytest.fixture
def databases():
    """Yield DATABASES. Django could not drop them if a failed run has left a commit prepared."""
    with ExitStack() as stack:
        entries = {}
        for alias in ("default", "other"):
            name = f"django_{alias}_{secrets.token_hex(4)}"
            entry = stack.enter_context(scratch_database(os.environ["DATABASE_URL"], name))
            entries[alias] = entry | {"TEST": {"NAME": name}}
        yield entries


def test_djangos_tests_pass_with_atomic_databases(runtests, databases, tmp_path):
    report_path = tmp_path / "report.json"
    environment = os.environ | {
        "PYTHONPATH": str(ROOT),
        "DJANGO_SETTINGS_MODULE": f"{SUPPORT}.settings",
        "SUITE_DATABASES": json.dumps(databases),
        "SUITE_REPORT": str(report_path),
    }

    run = subprocess.run(
        [sys.executable, runtests, "--parallel=1", "--noinput", "--keepdb", *PASSED_MIN],
        cwd=runtests.parent,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=500,
        check=False,
    )

    print(run.stdout)  # pytest shows it in full after a failure
    assert run.returncode == 0
    report = json.loads(report_path.read_text())
    for label, minimum in PASSED_MIN.items():
        passed = {test for test in report["passed"] if test.startswith(f"{label}.")}
        assert len(passed) >= minimum, label
        assert passed.intersection(report["with_block"]), f"no test of {label} opened a block"


@pytest.mark.parametrize(
    ("ci", "outcome"), [("1", pytest.fail.Exception), ("", pytest.skip.Exception)]
)
def test_failed_download_is_reported_and_not_cached(tmp_path, monkeypatch, ci, outcome):
    monkeypatch.setenv("CI", ci)
    monkeypatch.setenv("PIP_NO_INDEX", "1")

    with pytest.raises((pytest.fail.Exception, pytest.skip.Exception)) as raised:
        source_archive("0.0", tmp_path)

    assert raised.type is outcome
    assert list(tmp_path.iterdir()) == []
