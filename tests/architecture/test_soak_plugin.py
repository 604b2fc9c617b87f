"""The `soak` and `sample` markers decide what `make test` leaves to `make soak`."""

import subprocess
import sys

import pytest
from django.conf import settings

TESTS = """
import pytest

def test_quick(): ...

@pytest.mark.soak
def test_long(): ...

@pytest.mark.sample(2)
@pytest.mark.parametrize("case", range(10))
def test_grid(case): ...
"""
GRID = {f"test_grid[{case}]" for case in range(10)}


@pytest.fixture
def collect(tmp_path):
    (tmp_path / "test_marked.py").write_text(TESTS)

    def collected(*arguments):
        output = subprocess.check_output(
            [sys.executable, "-m", "pytest", "--co", "-q", "-p", "tests.support.soak", *arguments],
            cwd=tmp_path,
            env={"PYTHONPATH": str(settings.BASE_DIR), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
            text=True,
        )
        return {line.partition("::")[2] for line in output.splitlines() if "py::" in line}

    return collected


def test_sample_is_the_same_in_every_order(collect):
    selected = collect()

    assert selected - GRID == {"test_quick"}
    assert len(selected & GRID) == 2
    assert collect(*(f"test_marked.py::{case}" for case in sorted(GRID)[::-1])) == selected & GRID


def test_soak_runs_everything(collect):
    assert collect("--soak") == {"test_quick", "test_long", *GRID}


def test_case_outside_the_sample_runs_when_it_is_named(collect):
    left_out = min(GRID - collect())

    assert collect(f"test_marked.py::{left_out}") == {left_out}
