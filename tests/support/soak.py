"""Pytest plugin: leaves out the tests that take too long for `make test`, unless `--soak` is given.

A test marked `soak` is left out. Of a parametrized test marked `sample(n)`, n cases run, and a test
marked `one_store` runs on one store. The commit decides which, so every case runs sooner or later.
They are drawn from the selected cases, so a case named by its id runs.
"""

import hashlib
import subprocess
from collections import defaultdict

import pytest

#: The parameters with which contract tests choose a store.
STORE_PARAMETERS = (
    *("using", "store", "backend", "place", "register"),
    *("effect", "bounded", "held", "far", "forgetful", "added", "published"),
)


def pytest_addoption(parser):
    parser.addoption(
        "--soak", action="store_true", help="also run tests marked `soak`, and every sampled case"
    )
    parser.addoption("--sample-seed", help="chooses the sampled cases (default: the commit)")


def pytest_configure(config):
    # xdist passes the controller's options on, so its processes agree even if the commit changes.
    if not config.option.sample_seed:
        head = subprocess.run(
            ["git", "rev-parse", "HEAD"], cwd=config.rootpath, capture_output=True, check=False
        )
        config.option.sample_seed = head.stdout.decode()[:8] if head.returncode == 0 else "0"


def pytest_report_header(config):
    return None if config.option.soak else f"Using --sample-seed={config.option.sample_seed}"


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if config.option.soak:
        return
    seed = config.option.sample_seed
    kept = [item for item in items if not item.get_closest_marker("soak")]
    selected = {
        item for cases in _by_test(kept) for item in _sample(_on_one_store(cases, seed), seed)
    }
    config.hook.pytest_deselected(items=[item for item in items if item not in selected])
    items[:] = [item for item in items if item in selected]


def _by_test(items):
    cases = defaultdict(list)
    for item in items:
        cases[item.nodeid.partition("[")[0]].append(item)
    return cases.values()


def _on_one_store(cases, seed):
    """Return the cases of the first store that the test supports. A folder shares one order."""
    if not cases[0].get_closest_marker("one_store"):
        return cases
    folder = cases[0].nodeid.rpartition(".py::")[0].rpartition("/")[0]
    store = min(map(_store, cases), key=lambda store: _rank(seed, folder, store))
    return [item for item in cases if _store(item) == store]


def _store(item):
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    named = [parameters.get(name) for name in STORE_PARAMETERS]
    return " ".join(value for value in named if isinstance(value, str))


def _sample(cases, seed):
    by_size = defaultdict(list)
    for item in cases:
        marker = item.get_closest_marker("sample")
        by_size[marker.args[0] if marker else None].append(item)
    for size, group in by_size.items():
        yield from sorted(group, key=lambda item: _rank(seed, item.nodeid))[:size]


def _rank(*parts):
    return hashlib.sha256("\n".join(parts).encode()).digest()
