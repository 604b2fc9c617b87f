"""Pytest plugin: tests marked `soak` take too long for `make test` and run only with `--soak`."""

import random
from collections.abc import Iterable

import pytest


def pytest_addoption(parser):
    parser.addoption("--soak", action="store_true", help="also run the tests marked `soak`")


def pytest_collection_modifyitems(config, items):
    if config.getoption("soak"):
        return
    config.hook.pytest_deselected(items=[item for item in items if _is_soak(item)])
    items[:] = [item for item in items if not _is_soak(item)]


def _is_soak(item):
    return item.get_closest_marker("soak") is not None


def sample(cases: Iterable, size: int, *, seed: int = 0) -> list:
    """Return all cases for `parametrize`, marked `soak` except for a seeded sample of `size`."""
    params = [_as_param(case) for case in cases]
    chosen = set(random.Random(seed).sample(range(len(params)), size))
    return [
        param
        if index in chosen
        else pytest.param(*param.values, id=param.id, marks=[*param.marks, pytest.mark.soak])
        for index, param in enumerate(params)
    ]


def _as_param(case):
    if isinstance(case, type(pytest.param())):
        return case
    return pytest.param(*case) if type(case) is tuple else pytest.param(case)
