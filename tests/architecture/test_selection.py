"""Which tests `make test`, `make test-all` and `make soak` select, and in which order."""

import json
import os
import re
import subprocess
import sys

import pytest
from django.conf import settings

from config.servers.server_types import VARIABLES

pytestmark = pytest.mark.slow

MARKED = """
import pytest

def test_quick(): ...

@pytest.mark.soak
def test_long(): ...

@pytest.mark.sample(2)
@pytest.mark.parametrize("case", range(5))
def test_grid(case): ...

@pytest.mark.sample(1, of="using")
@pytest.mark.parametrize("case", "xy")
@pytest.mark.parametrize("using", ["redis", "sqlite"])
def test_input(using, case): ...
"""
CONTRACT = """
import pytest

@pytest.mark.parametrize("using", ["redis", "sqlite"])
def test_{0}(using): ...
"""
GRID = {f"test_grid[{case}]" for case in range(5)}
ON_REDIS = {"test_input[redis-x]", "test_input[redis-y]"}
ON_SQLITE = {"test_input[sqlite-x]", "test_input[sqlite-y]"}
TIERS = """
import pytest

def test_plain(): ...

@pytest.mark.slow
def test_slow(): ...

@pytest.mark.alone
def test_alone(): ...

@pytest.mark.slow
@pytest.mark.sample(0)
@pytest.mark.parametrize("case", [1, pytest.param(2, marks=pytest.mark.core)])
def test_marked(case): ...
"""
NEARER = """
pytestmark = pytest.mark.core

@pytest.mark.slow
@pytest.mark.core
def test_both(): ...

@pytest.mark.core
@pytest.mark.parametrize("case", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_slow_case(case): ...
"""
PAGES = """
import pytest

def test_looks(): ...

@pytest.mark.live_page("locks")
def test_live(): ...

@pytest.mark.core
@pytest.mark.live_page("queues")
def test_live_in_core(): ...
"""
SKIPPED = """
import pytest
from tests.support.environment import missing

def test_page(): missing("chromium")

def test_register(): pytest.skip("the row is the register")
"""
CHANCE = """
import random
import warnings

import hypothesis
import pytest
from hypothesis import strategies

@pytest.mark.parametrize("case", range(8))
def test_random(case):
    print("drew", case, random.random())

@hypothesis.given(strategies.integers())
def test_property(number):
    print("drew", number)

def test_unclosed():
    warnings.warn("unclosed socket", ResourceWarning)
"""


class Suite:
    """A scratch folder, without git, whose tests use the plugins."""

    def __init__(self, root):
        self.root = root
        names = ("selection", "seeds", "shares", "durations", "untested")
        plugins = " ".join(f"-p tests.support.plugins.{name}" for name in names)
        self.write("pytest.ini", f"[pytest]\naddopts = {plugins} --import-mode=importlib")

    def write(self, path, text):
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def pytest(self, *arguments):
        environment = {"PYTHONPATH": str(settings.BASE_DIR), "PATH": os.environ["PATH"]}
        done = subprocess.run(
            [sys.executable, "-P", "-m", "pytest", "-q", *arguments],
            cwd=self.root,
            env=environment | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
            capture_output=True,
            text=True,
            check=False,
        )
        return done.stdout + done.stderr

    def collect(self, *arguments):
        lines = self.pytest("--co", "--disable-warnings", *arguments).splitlines()
        return [line.partition("::")[2] for line in lines if "py::" in line]


@pytest.fixture
def marked(tmp_path):
    suite = Suite(tmp_path)
    suite.write("test_marked.py", MARKED)
    return suite


@pytest.fixture
def packages(tmp_path):
    suite = Suite(tmp_path)
    for package in ("locks", "queues"):
        for kind in ("contract", "integration", "unit"):
            test = CONTRACT.format(f"{package}_{kind}")
            suite.write(f"tests/{package}/{kind}/test_it.py", test)
    return suite


def test_sample_is_the_same_in_every_order(marked):
    selected = set(marked.collect())

    assert selected - GRID - ON_REDIS - ON_SQLITE == {"test_quick"}
    assert len(selected & GRID) == 2
    assert selected & (ON_REDIS | ON_SQLITE) in (ON_REDIS, ON_SQLITE)
    backwards = [f"test_marked.py::{case}" for case in sorted(GRID, reverse=True)]
    assert set(marked.collect(*backwards)) == selected & GRID


def test_soak_runs_everything(marked):
    everything = {"test_quick", "test_long", *GRID, *ON_REDIS, *ON_SQLITE}

    assert set(marked.collect("--soak")) == everything


def test_case_outside_the_sample_runs_when_it_is_named(marked):
    left_out = min(GRID - set(marked.collect()))

    assert marked.collect(f"test_marked.py::{left_out}") == [left_out]


@pytest.mark.parametrize(
    ("folder", "core"),
    [("integration", ["test_plain", "test_marked[2]"]), ("faults", ["test_marked[2]"])],
)
def test_folders_and_markers_select_the_core_tier(tmp_path, folder, core):
    suite = Suite(tmp_path)
    suite.write(f"tests/locks/{folder}/test_it.py", TIERS)

    assert suite.collect("--tier", "core") == core


def test_nearer_marker_wins_between_core_and_slow(tmp_path):
    suite = Suite(tmp_path)
    suite.write("tests/locks/faults/test_it.py", TIERS + NEARER)

    core = suite.collect("--tier", "core")

    assert core == ["test_plain", "test_marked[2]", "test_both", "test_slow_case[1]"]


def test_each_test_is_in_one_of_the_tiers_of_ci(packages):
    packages.write("tests/locks/contract/test_more.py", MARKED + TIERS)

    both = packages.collect("--tier", "core") + packages.collect("--tier", "ci-rest")

    assert sorted(both) == sorted(packages.collect())


def test_ci_adds_only_the_live_pages_of_the_dashboard(tmp_path):
    suite = Suite(tmp_path)
    suite.write("tests/dashboard/browser/test_it.py", PAGES)
    suite.write("tests/locks/integration/test_it.py", TIERS)

    assert suite.collect("--tier", "ci-rest") == ["test_live", "test_slow", "test_alone"]
    assert suite.collect("--tier", "core", "tests/dashboard") == ["test_live_in_core"]


def test_ci_runs_each_case_beyond_the_core_tier_in_one_part(tmp_path):
    suite = Suite(tmp_path)
    for package in ("whole", "wholesale", "sampled"):
        tests = TIERS.replace("test_", f"test_{package}_")
        suite.write(f"tests/{package}/integration/test_it.py", tests)
    deselected = "tests/whole/integration/test_it.py::test_whole_marked"
    suite.write(".ci/matrix-tests", f"tests/whole\n--deselect={deselected}\ntests/sampled core\n")

    assert set(suite.collect("--tier", "matrix")) == {
        "test_whole_plain",
        "test_whole_slow",
        "test_sampled_plain",
        "test_sampled_marked[2]",
    }
    assert set(suite.collect("--tier", "ci-rest")) == {
        "test_whole_alone",
        "test_wholesale_slow",
        "test_wholesale_alone",
        "test_sampled_slow",
        "test_sampled_alone",
    }


@pytest.mark.core
def test_workflow_has_a_job_for_each_part_of_ci():
    parts = re.findall(r"(?m)^make (\S+)", (settings.BASE_DIR / ".ci/run").read_text())
    workflow = (settings.BASE_DIR / ".github/workflows/ci.yml").read_text()

    assert f"target: [{', '.join(parts)}]" in workflow


@pytest.mark.core
def test_processes_with_shares_import_each_file_once_and_report_a_failure(tmp_path):
    suite = Suite(tmp_path)
    for name in "abcde":
        noting = f"with open('imports', 'a') as file: file.write('{name}')"
        suite.write(f"tests/test_{name}.py", f"{noting}\ndef test_it(): assert '{name}' != 'e'")
    suite.write("tests/shares.json", json.dumps({"tests/test_a.py": 9}))

    output = suite.pytest("-p", "xdist", "-n", "2", "--shares")

    assert "1 failed, 4 passed" in output
    assert "[100%]" in output
    assert sorted((tmp_path / "imports").read_text()) == list("abcde")


def test_core_marker_can_limit_the_cases(tmp_path):
    suite = Suite(tmp_path)
    suite.write("tests/locks/contract/test_it.py", MARKED.replace("sample(2)", "core(2)"))

    assert len(GRID.intersection(suite.collect("--tier", "core"))) == 2
    assert GRID.issubset(suite.collect())


@pytest.mark.parametrize(
    ("folder", "marks", "count"),
    [("contract", "[]", 1), ("contract", "pytest.mark.core", 2), ("unit", "[]", 2)],
)
def test_core_tier_has_one_case_of_a_test_that_uses_servers(tmp_path, folder, marks, count):
    suite = Suite(tmp_path)
    suite.write(f"tests/locks/{folder}/test_it.py", CONTRACT.format("it") + f"pytestmark = {marks}")

    assert len(suite.collect("--tier", "core")) == count


def test_only_a_random_run_depends_on_chance(tmp_path):
    suite = Suite(tmp_path)
    suite.write("test_chance.py", CHANCE)

    def run(*arguments):
        output = suite.pytest("-s", "-p", "randomly", "-o", "filterwarnings=error", *arguments)
        return [line for line in output.splitlines() if "drew" in line], "1 failed" in output

    draws, has_failed = run()
    assert draws
    assert not has_failed
    assert run() == (draws, False)
    other_draws, has_failed = run("--random")
    assert other_draws != draws
    assert has_failed


def test_last_line_names_only_what_the_machine_lacks(packages):
    packages.write("tests/dashboard/browser/test_it.py", SKIPPED)

    last_line = packages.pytest().splitlines()[-1]

    assert last_line == "Not tested: chromium is not installed (1 in tests/dashboard)"


@pytest.mark.core
@pytest.mark.parametrize("record", ["tests/durations.json", "tests/shares.json"])
def test_files_with_a_recorded_duration_exist(record):
    recorded = json.loads((settings.BASE_DIR / record).read_text())

    assert [path for path in recorded if not (settings.BASE_DIR / path).exists()] == []


def test_longest_files_start_first(packages):
    record = {"tests/locks/unit/test_it.py": 20, "tests/queues/unit/test_it.py": 90}
    packages.write("tests/durations.json", json.dumps(record))

    assert packages.collect("-k", "redis")[:2] == [
        "test_queues_unit[redis]",
        "test_locks_unit[redis]",
    ]


def test_durations_of_long_files_are_recorded(packages):
    packages.write(
        "tests/locks/contract/conftest.py",
        "import pytest\n"
        "@pytest.hookimpl(tryfirst=True)\n"
        "def pytest_runtest_makereport(call): call.duration = 10",
    )

    assert "60 s  tests/locks/contract/test_it.py" in packages.pytest("--record-durations")
    record = json.loads((packages.root / "tests/durations.json").read_text())
    assert record == {"tests/locks/contract/test_it.py": 60}


@pytest.mark.timeout(600)
def test_all_tests_can_be_collected_without_servers():
    """Editors discover tests in this way."""
    unset = {*VARIABLES.values(), "BANK_A_URL", "BANK_B_URL"}
    environment = {
        name: value
        for name, value in os.environ.items()
        if name not in unset and not name.startswith("PYTEST_")
    }
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--collect-only", "-qq"],
        cwd=settings.BASE_DIR,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
