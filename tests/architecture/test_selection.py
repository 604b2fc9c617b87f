"""Which tests `make quick`, `make test` and `make soak` select, and in which order."""

import json
import os
import subprocess
import sys

import pytest
from django.conf import settings

from config.servers.server_types import VARIABLES
from tests.support import quick

MARKED = """
import pytest

def test_quick(): ...

@pytest.mark.soak
def test_long(): ...

@pytest.mark.sample(2)
@pytest.mark.parametrize("case", range(5))
def test_grid(case): ...

@pytest.mark.one_store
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


class Repository:
    """A scratch git repository whose tests use the selection plugins."""

    def __init__(self, root):
        self.root = root
        self.git("init", "--quiet", "--initial-branch", "main")
        plugins = " ".join(f"-p tests.support.{each}" for each in ("soak", "quick", "durations"))
        self.write("pytest.ini", f"[pytest]\naddopts = {plugins} --import-mode=importlib")
        self.write(".gitignore", "__pycache__")

    def git(self, *arguments):
        identity = ("-c", "user.name=test", "-c", "user.email=test@example.com")
        dates = dict.fromkeys(("GIT_AUTHOR_DATE", "GIT_COMMITTER_DATE"), "2020-01-01T00:00Z")
        environment = {"PATH": os.environ["PATH"], **dates}
        subprocess.run(["git", *identity, *arguments], cwd=self.root, env=environment, check=True)

    def write(self, path, text):
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--quiet", "--allow-empty", "--message", "change")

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
    repository = Repository(tmp_path)
    repository.write("test_marked.py", MARKED)
    repository.commit()
    return repository


@pytest.fixture
def packages(tmp_path):
    repository = Repository(tmp_path)
    for package in ("locks", "queues"):
        repository.write(f"coordination/{package}/api.py", "")
        for kind in ("contract", "integration", "unit"):
            test = CONTRACT.format(f"{package}_{kind}")
            repository.write(f"tests/{package}/{kind}/test_it.py", test)
    repository.commit()
    return repository


def test_sample_is_the_same_in_every_order(marked):
    selected = set(marked.collect())

    assert selected - GRID - ON_REDIS - ON_SQLITE == {"test_quick"}
    assert len(selected & GRID) == 2
    backwards = [f"test_marked.py::{case}" for case in sorted(GRID, reverse=True)]
    assert set(marked.collect(*backwards)) == selected & GRID


def test_later_commits_run_the_other_cases_and_stores(marked):
    left_out = GRID | ON_REDIS | ON_SQLITE
    for _ in range(30):
        selected = set(marked.collect())
        assert selected & (ON_REDIS | ON_SQLITE) in (ON_REDIS, ON_SQLITE)
        if not (left_out := left_out - selected):
            break
        marked.commit()

    assert not left_out


def test_soak_runs_everything(marked):
    everything = {"test_quick", "test_long", *GRID, *ON_REDIS, *ON_SQLITE}

    assert set(marked.collect("--soak")) == everything


def test_case_outside_the_sample_runs_when_it_is_named(marked):
    left_out = min(GRID - set(marked.collect()))

    assert marked.collect(f"test_marked.py::{left_out}") == [left_out]


def test_quick_runs_only_the_contracts_on_one_store_if_nothing_changed(packages):
    tests = [case.partition("[")[0] for case in packages.collect("--quick")]

    assert tests == ["test_locks_contract", "test_queues_contract"]


def test_quick_runs_a_changed_package_on_every_store(packages):
    packages.git("switch", "--quiet", "--create", "work")
    packages.write("coordination/locks/api.py", "changed = True")
    packages.commit()

    assert [case for case in packages.collect("--quick") if "locks" in case] == [
        f"test_locks_{kind}[{store}]"
        for kind in ("contract", "integration")
        for store in ("redis", "sqlite")
    ]
    assert len(packages.collect("--quick", "--base", "HEAD")) == 2
    assert "make test" not in packages.pytest("--quick")


def test_quick_asks_for_the_full_run_if_the_shared_base_changed(packages):
    packages.write("coordination/kernel/untracked.py", "")

    assert "coordination/kernel/untracked.py. Run `make test`" in packages.pytest("--quick")


def test_quick_rejects_an_unknown_base(packages):
    assert "'mian' is not a commit" in packages.pytest("--quick", "--base", "mian")


@pytest.mark.parametrize(
    ("path", "tests", "is_shared"),
    [
        ("coordination/queues/stores/redis/lua/publish.lua", ["tests/queues"], False),
        ("coordination/queues/README.md", [], False),
        ("coordination/runtime/clock.py", ["tests/runtime"], True),
        ("coordination/conf.py", [], True),
        ("coordination/without_tests/api.py", [], True),
        ("templates/dashboard/base.html", ["tests/dashboard"], False),
        ("docs/guides/locks.md", ["tests/adoption", "tests/docs"], False),
        ("tests/locks/faults/test_locks.py", ["tests/locks/faults/test_locks.py"], False),
        ("tests/locks/faults/test_deleted.py", [], False),
        ("tests/locks/contract/conftest.py", ["tests/locks/contract"], False),
        ("tests/support/waiting.py", [], True),
        ("requirements.txt", [], True),
    ],
)
def test_changed_file_selects_its_tests(path, tests, is_shared):
    change = quick.classify([path], lambda each: (settings.BASE_DIR / each).exists())

    assert (sorted(change.tests), bool(change.shared)) == (tests, is_shared)


def test_paths_that_the_plugins_name_exist():
    recorded = json.loads((settings.BASE_DIR / "tests/durations.json").read_text())
    named = [
        *recorded,
        *(f"coordination/{package}" for package in quick.SHARED_BASE),
        *(path for source, tests in quick.COVERED_BY.items() for path in (source, *tests)),
    ]

    assert [path for path in named if not (settings.BASE_DIR / path).exists()] == []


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


@pytest.mark.slow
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
