"""A part prints each table as soon as it has it, or one JSON document at its end."""

import json
import os
import signal
import subprocess
import sys

import pytest

pytestmark = pytest.mark.cases(quick=0)

COMMAND = """
import signal, sys
from bench import __main__ as command
from bench.dashboard.tables import FigureTable
from bench.harness.chunks import CaseFailed

def measure(report, *, seconds, broker):
    report.begin("The method.", "The machine.")
    report.add(FigureTable(title="first", columns={"ms": ("ms", "d")}, cases={"lock": {"ms": 7}}))
    %s

command.PARTS = {"example": measure}
sys.exit(command.main())
"""


@pytest.fixture
def run_part(pytestconfig):
    def run(last_statement, *options):
        return subprocess.run(
            [sys.executable, "-c", COMMAND % last_statement, *options],
            cwd=pytestconfig.rootpath,
            env=os.environ | {"PYTHONUNBUFFERED": ""},
            stdout=subprocess.PIPE,
            text=True,
            check=False,
        )

    return run


def test_a_table_reaches_the_pipe_although_the_part_is_killed_next(run_part):
    process = run_part("signal.raise_signal(signal.SIGKILL)")

    assert process.returncode == -signal.SIGKILL
    assert " ".join(process.stdout.split()) == "The method. The machine. first case ms lock 7"


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("last_statement", "status", "broken"),
    [("pass", 0, []), ("raise CaseFailed('timeout')", 1, ["example stopped early: timeout"])],
    ids=["complete", "stopped_early"],
)
def test_json_is_one_document_with_the_complete_tables(run_part, last_statement, status, broken):
    process = run_part(last_statement, "--json")

    document = json.loads(process.stdout)
    assert document["notes"] == "The method."
    assert document["tables"] == [{"title": "first", "cases": [{"case": "lock", "ms": 7}]}]
    assert document["broken"] == broken
    assert process.returncode == status
