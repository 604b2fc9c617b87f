"""Pytest plugin: leaves out the tests that take too long for `make test`, unless `--soak` is given.

A test marked `soak` is left out. Of a parametrized test marked `sample(n)`, only n cases run. They
are the same in every run, and are drawn from the selected cases, so a case named by its id runs.
"""

import random
from collections import defaultdict

import pytest


def pytest_addoption(parser):
    parser.addoption(
        "--soak", action="store_true", help="also run tests marked `soak`, and every sampled case"
    )


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if config.getoption("soak"):
        return
    quick = [item for item in items if not item.get_closest_marker("soak")]
    selected = set(quick) - set(_outside_the_samples(quick))
    config.hook.pytest_deselected(items=[item for item in items if item not in selected])
    items[:] = [item for item in items if item in selected]


def _outside_the_samples(items):
    cases_by_test = defaultdict(list)
    for item in items:
        if marker := item.get_closest_marker("sample"):
            cases_by_test[item.nodeid.partition("[")[0], marker.args[0]].append(item)
    for (test, size), cases in cases_by_test.items():
        # The order of `items` changes from run to run.
        cases.sort(key=lambda item: item.nodeid)
        random.Random(test).shuffle(cases)
        yield from cases[size:]
