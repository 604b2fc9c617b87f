"""Which cases of each test the runs take."""

import os
import re
import subprocess
import sys
from functools import partial

import pytest
from django.conf import settings

from config.servers.server_types import VARIABLES

pytestmark = pytest.mark.cases(quick=0)

MARKED = """
import pytest
cases = pytest.mark.cases
on_stores = pytest.mark.parametrize("using", ["redis", "sqlite"])

@on_stores
def test_plain(using): ...

@pytest.mark.soak
def test_long(): ...

@cases(ci=2)
@pytest.mark.parametrize("case", [*range(5), pytest.param("chosen", marks=cases(ci="all"))])
def test_grid(case): ...

@cases(ci=1, of="using")
@pytest.mark.parametrize("case", "xy")
@on_stores
def test_input(using, case): ...

@cases(ci=0)
def test_looks(): ...

@cases(quick="all")
@pytest.mark.parametrize("using", ["redis", "sqlite", pytest.param("x", marks=pytest.mark.soak)])
def test_feature(using): ...

@pytest.mark.guarantee(name="fencing")
@on_stores
def test_promise(using): ...

@pytest.mark.alone
@cases(quick=1, newest=1)
def test_timed(): ...

@cases(oldest=1, newest="sqlite", valkey="redis")
@on_stores
def test_server(using): ...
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
        names = ("selection", "seeds", "untested")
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


@pytest.fixture(scope="module")
def marked(tmp_path_factory):
    suite = Suite(tmp_path_factory.mktemp("suite"))
    suite.write("tests/locks/contract/test_it.py", MARKED)
    suite.write("tests/locks/unit/test_it.py", "def test_pure(): ...")
    return suite


@pytest.fixture(scope="module")
def runs(marked):
    """The cases of each run."""
    options = {name: [f"--run={name}"] for name in ("quick", "ci", "oldest", "newest", "valkey")}
    options |= {"usual": [], "soak": ["--soak"]}
    return {name: set(marked.collect(*arguments)) for name, arguments in options.items()}


def of_test(name, cases):
    return {case for case in cases if case.partition("[")[0] == name}


def test_quick_run_has_the_unit_tests_one_case_of_a_guarantee_and_the_marked_cases(runs):
    (promise,) = of_test("test_promise", runs["quick"])

    assert runs["quick"] == {"test_pure", promise, "test_feature[redis]", "test_feature[sqlite]"}


def test_ci_runs_each_case_once_on_the_pinned_libraries(runs):
    pinned = [*runs["quick"], *runs["ci"], *runs["newest"]]

    assert sorted(pinned) == sorted(runs["usual"] - {"test_looks"})
    assert "test_timed" in runs["ci"]


def test_ends_of_the_matrix_take_their_marked_cases(runs):
    assert runs["oldest"] in ({"test_server[redis]"}, {"test_server[sqlite]"})
    assert runs["newest"] == {"test_server[sqlite]"}
    assert runs["valkey"] == {"test_server[redis]"}


def test_only_the_soak_has_every_case(runs):
    usual, soak = (partial(of_test, cases=runs[name]) for name in ("usual", "soak"))

    assert (len(usual("test_grid")), len(soak("test_grid"))) == (3, 6)
    assert "test_grid[chosen]" in runs["usual"]
    assert usual("test_input") in (
        {"test_input[redis-x]", "test_input[redis-y]"},
        {"test_input[sqlite-x]", "test_input[sqlite-y]"},
    )
    assert usual("test_plain") == soak("test_plain")
    assert usual("test_looks") == {"test_looks"}
    assert {"test_long", "test_feature[x]"} <= runs["soak"] - runs["usual"]


def test_choice_is_the_same_in_every_order_and_a_named_case_runs(marked, runs):
    grid = of_test("test_grid", runs["soak"])
    ids = [f"tests/locks/contract/test_it.py::{case}" for case in sorted(grid, reverse=True)]
    left_out = min(grid - runs["usual"])

    assert set(marked.collect(*ids)) == grid & runs["usual"]
    assert marked.collect(f"tests/locks/contract/test_it.py::{left_out}") == [left_out]


def test_misspelt_run_is_an_error(tmp_path):
    suite = Suite(tmp_path)
    suite.write("test_it.py", "import pytest\n@pytest.mark.cases(qick=1)\ndef test_it(): ...")

    assert "test_it.py::test_it: `cases` takes only" in suite.pytest()


def test_soak_has_no_parts(marked):
    assert "cannot be combined with --run" in marked.pytest("--soak", "--run=quick")


@pytest.mark.cases(quick="all")
def test_markers_that_add_cases_to_a_run_are_in_test_modules():
    """A small run imports only the modules whose text has its marker."""
    runs = "quick|oldest|newest|valkey"
    marker = re.compile(rf"pytest\.mark\.(alone|guarantee|cases\([^)]*\b({runs})=)")
    tests = settings.BASE_DIR / "tests"
    others = {*tests.rglob("*.py")} - {*tests.rglob("test_*.py")}

    assert [path for path in others if marker.search(path.read_text())] == []


@pytest.mark.cases(quick="all")
def test_workflow_has_a_job_for_each_part_of_ci():
    parts = re.findall(r"(?m)^make (\S+)", (settings.BASE_DIR / ".ci/run").read_text())
    workflow = (settings.BASE_DIR / ".github/workflows/ci.yml").read_text()

    assert f"target: [{', '.join(parts)}]" in workflow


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


def test_last_line_names_only_what_the_machine_lacks(tmp_path):
    suite = Suite(tmp_path)
    suite.write("tests/dashboard/browser/test_it.py", SKIPPED)

    last_line = suite.pytest().splitlines()[-1]

    assert last_line == "Not tested: chromium is not installed (1 in tests/dashboard)"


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
