"""Pytest plugin for `make quick`: `--quick` selects the tests that a change most likely breaks.

These are the contract tests on one store, and all tests of the packages that differ from a base
commit. `make check` has already run the tests that need no server, except the slow ones.
"""

import subprocess
from dataclasses import dataclass
from pathlib import PurePosixPath

import pytest

#: Parts of `coordination` that most other parts use. Its top-level modules count as well.
SHARED_BASE = {
    *("admin_base", "audit", "celery_support", "connections", "fencing_versions_base", "kernel"),
    *("migrations", "observing", "runtime", "security"),
}
#: Files and folders, and the tests that cover them. The first match counts.
COVERED_BY = {
    "coordination/checks": ["tests/app"],
    "coordination/locale": ["tests/admin_base", "tests/dashboard"],
    "coordination/static": ["tests/admin_base"],
    "coordination/templates": ["tests/admin_base", "tests/audit"],
    "concord_dashboard": ["tests/dashboard"],
    "static": ["tests/dashboard"],
    "templates": ["tests/dashboard"],
    "deploy": ["tests/config"],
    "docs": ["tests/docs", "tests/adoption"],
    "README.md": ["tests/docs", "tests/adoption"],
    "tests/released": ["tests/compatibility"],
    "tests/durations.json": [],
}
_CHANGE = pytest.StashKey()


@dataclass(frozen=True)
class Change:
    """The difference from the base commit."""

    tests: frozenset[str]
    """The test files and folders that cover it."""
    shared: tuple[str, ...]
    """The changed files whose effect only the full run covers."""

    def covers(self, path):
        return any(PurePosixPath(path).is_relative_to(each) for each in self.tests)


def classify(paths, exists):
    """Return the `Change` that consists of these files. `exists` checks a path of tests."""
    tests, shared = set(), []
    for path in sorted(paths):
        own, is_shared = _tests_of(PurePosixPath(path))
        tests.update(filter(exists, own))
        if is_shared or (own and not path.startswith("tests/") and not all(map(exists, own))):
            shared.append(path)
    return Change(frozenset(tests), tuple(shared))


def _tests_of(path):
    """Return the tests of a file, and whether other tests depend on it as well."""
    for source, tests in COVERED_BY.items():
        if path.is_relative_to(source):
            return tests, False
    if path.suffix == ".md":
        return [], False
    match path.parts:
        case ["coordination", package, _, *_]:
            return [f"tests/{package}"], package in SHARED_BASE
        case ["tests", "support", package, _, *_]:
            return [f"tests/{package}"], True
        case ["tests", package, _, *_] if package != "support":
            return [str(path if path.name.startswith("test_") else path.parent)], False
        case ["bench" | "config" | "dashboard" | "examples" as package, *_]:
            return [f"tests/{package}"], package == "config"
    return [], True


def pytest_addoption(parser):
    parser.addoption("--quick", action="store_true", help="run the selection of `make quick`")
    parser.addoption(
        "--base", help="the commit that --quick compares with (default: upstream, main or HEAD)"
    )


def pytest_configure(config):
    if config.option.quick:
        root = config.rootpath
        paths = _changed_files(root, config.option.base)
        config.stash[_CHANGE] = classify(paths, lambda path: (root / path).exists())


def _changed_files(root, base):
    """Return the files that differ from where HEAD left `base`, including uncommitted ones."""

    def git(*arguments):
        done = subprocess.run(["git", *arguments], cwd=root, capture_output=True, check=False)
        return done.stdout.decode()

    bases = [base] if base else ["@{upstream}", "main", "HEAD"]
    commit = next(filter(None, (git("merge-base", each, "HEAD").strip() for each in bases)), None)
    if commit is None:
        raise pytest.UsageError(
            f"{bases[-1]!r} is not a commit that shares history with HEAD. Pass a branch, a tag "
            "or a hash: make quick BASE=main"
        )
    listed = git("diff", "--name-only", "--no-renames", "-z", commit)
    listed += git("ls-files", "--others", "--exclude-standard", "-z")
    return set(filter(None, listed.split("\0")))


def pytest_ignore_collect(collection_path, config):
    """Skip importing the files that have no selected test."""
    if config.option.quick and collection_path.name.startswith("test_"):
        path = collection_path.relative_to(config.rootpath)
        if "contract" not in path.parts and not config.stash[_CHANGE].covers(path):
            return True
    return None


def pytest_collection_modifyitems(config, items):
    if not config.option.quick:
        return
    selected = []
    for item in items:
        path, is_slow = item.path.relative_to(config.rootpath), item.get_closest_marker("slow")
        if config.stash[_CHANGE].covers(path):
            if is_slow or {"unit", "architecture"}.isdisjoint(path.parts):
                selected.append(item)
        elif "contract" in path.parts and not is_slow:
            item.add_marker("one_store")
            selected.append(item)
    config.hook.pytest_deselected(items=list(set(items) - set(selected)))
    items[:] = selected


def pytest_report_header(config):
    if config.option.quick:
        changed = ", ".join(sorted(config.stash[_CHANGE].tests)) or "none"
        return f"Tests of changed packages: {changed}"
    return None


def pytest_terminal_summary(terminalreporter, config):
    if config.option.quick and (shared := config.stash[_CHANGE].shared):
        more = f" and {len(shared) - 3} more" if len(shared) > 3 else ""
        terminalreporter.section("the full run is needed", yellow=True)
        terminalreporter.line(
            f"The shared base changed: {', '.join(shared[:3])}{more}. Run `make test` as well."
        )
