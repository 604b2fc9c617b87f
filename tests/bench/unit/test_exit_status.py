"""A broken case fails the benchmark, and software that is not installed does not."""

import os
import subprocess
import sys

import pytest

from bench.harness.addresses import ServerMissing, require_store
from bench.harness.failures import is_missing_software

CASES = """
from bench.harness.chunks import Chunk

class Case:
    name = "Concord"
    chunk_s = 0

    def repeat(self, operations):
        return operations

    def run(self, seconds):
        violations = 0
        {statement}
        return Chunk(latencies=(1,), elapsed=1, cpu=0, violations=violations)

def cases():
    return [Case()]
"""
COMMAND = """
import sys
from bench import __main__ as command
from bench.harness.agents import Agent
from bench.harness.measurement import measure_agents

def measure(report, *, seconds, broker):
    with Agent("example") as agent:
        measure_agents("example", [agent], 0, report.failures)

command.PARTS = {"example": measure}
sys.exit(command.main())
"""


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize(
    ("statement", "status", "output"),
    [
        ("self.prepare()", 1, "BROKEN\n  example, Concord: AttributeError"),
        ("violations = 1", 1, "BROKEN\n  example, Concord: violated"),
        ("import sys; sys.path.clear(); import dbos", 0, "skipped\n  example, Concord: Module"),
    ],
    ids=["error", "violation", "missing_peer"],
)
def test_only_a_broken_case_fails_the_command(tmp_path, pytestconfig, statement, status, output):
    (tmp_path / "example.py").write_text(CASES.format(statement=statement))

    process = subprocess.run(
        [sys.executable, "-c", COMMAND],
        cwd=pytestconfig.rootpath,
        env=os.environ | {"PYTHONPATH": str(tmp_path), "DJANGO_SETTINGS_MODULE": "example"},
        capture_output=True,
        text=True,
        check=False,
    )

    assert output in process.stdout, process.stderr
    assert process.returncode == status


@pytest.mark.parametrize(
    ("failure", "is_missing"),
    [
        ("pgqueuer: python: No module named pgqueuer", True),
        ("ModuleNotFoundError: No module named 'dramatiq.moved'", False),
        ("ModuleNotFoundError: No module named 'coordination.moved'", False),
        ("the agent's process has exited", False),
    ],
)
def test_only_a_peers_whole_package_may_be_missing(failure, is_missing):
    assert is_missing_software(failure) is is_missing


@pytest.mark.parametrize("store", ["zookeeper", "rabbitmq"])
def test_a_store_without_its_server_is_skipped(monkeypatch, store):
    monkeypatch.delenv("ZOOKEEPER_HOSTS", raising=False)
    monkeypatch.delenv("RABBITMQ_URL", raising=False)

    with pytest.raises(ServerMissing) as raised:
        require_store(store)

    assert is_missing_software(str(raised.value))
