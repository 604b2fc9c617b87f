"""Pytest plugin: decides which cases of each test a run takes.

A run takes as many cases as the nearest `cases` marker gives it, as in `cases(quick=1, ci=3)`. The
order of the cases depends only on their ids. CONTRIBUTING.md has the runs and their defaults.
"""

import hashlib
from collections import defaultdict

import pytest

from tests.support.plugins.serverless import is_serverless

ALL = "all"
ENDS = ("oldest", "newest", "valkey")
RUNS = ("quick", "ci", *ENDS)


def pytest_addoption(parser):
    parser.addoption("--soak", action="store_true", help="run every case of every test")
    parser.addoption("--run", choices=RUNS, help="run only this part of .ci/run")


def pytest_configure(config):
    if config.option.soak and config.option.run:
        raise pytest.UsageError("--soak runs every case, so it cannot be combined with --run.")


def pytest_ignore_collect(collection_path, config):
    """Skip a module that gives a small run no case, because importing all of them takes long."""
    run = config.option.run
    if not collection_path.match("test_*.py"):
        return None
    if config.option.markexpr == "alone":
        marks = ["mark.alone"]
    elif run in ENDS:
        marks = [f"{run}="]
    elif run == "quick" and not is_serverless(collection_path.relative_to(config.rootpath)):
        marks = ["quick=", "mark.guarantee"]
    else:
        return None
    source = collection_path.read_text()
    return None if any(mark in source for mark in marks) else True


# Last, so that the choice is among the cases that a store supports, and that the command names.
@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if config.option.soak:
        return
    cases_by_test = defaultdict(list)
    for item in items:
        if not item.get_closest_marker("soak"):
            cases_by_test[item.nodeid.partition("[")[0]].append(item)
    selected = set()
    for cases in cases_by_test.values():
        cases.sort(key=lambda case: _rank(case.nodeid))
        selected |= _select(cases, config.option.run)
    config.hook.pytest_deselected(items=[item for item in items if item not in selected])
    items[:] = [item for item in items if item in selected]


def _select(cases, run):
    """Return the cases of one test for a run, or for pytest without `--run`."""
    in_ci = _take(cases, "ci", default=ALL)
    quick = _quick(_parallel(cases), in_ci)
    candidates = _parallel(case for case in cases if case in in_ci or case in quick)
    at_end = {end: _take(candidates, end, default=0) for end in ENDS}
    if run is None:
        return in_ci | quick or set(cases[:1])
    # `quick` and `newest` have the pinned libraries too, so `ci` does not repeat their cases.
    return {"quick": quick, "ci": in_ci - quick - at_end["newest"], **at_end}[run]


def _quick(cases, in_ci):
    if cases and is_serverless(cases[0].path.relative_to(cases[0].config.rootpath)):
        return _take([case for case in cases if case in in_ci], "quick", default=ALL)
    guarantees = [case for case in cases if case.get_closest_marker("guarantee")]
    return _take(cases, "quick", default=0) or set(guarantees[:1])


def _parallel(cases):
    return [case for case in cases if not case.get_closest_marker("alone")]


def _take(cases, run, *, default):
    """Return the cases that their markers give to a run."""
    by_share = defaultdict(list)
    for case in cases:
        by_share[_share(case, run, default)].append(case)
    return {case for share, group in by_share.items() for case in _first(group, *share)}


def _share(case, run, default):
    """Return the nearest marker's value for a run, and the parameter whose values it counts."""
    for marker in _nearest_first(case):
        if marker.args or marker.kwargs.keys() - {*RUNS, "of"}:
            raise pytest.UsageError(f"{case.nodeid}: `cases` takes only {[*RUNS, 'of']}")
        if run in marker.kwargs:
            return marker.kwargs[run], marker.kwargs.get("of") if run == "ci" else None
    return default, None


def _nearest_first(case):
    """pytest lists a function's markers before those of its parameters."""
    of_parameters = case.callspec.marks if hasattr(case, "callspec") else ()
    return [marker for marker in (*of_parameters, *case.iter_markers()) if marker.name == "cases"]


def _first(cases, count, parameter):
    if count == ALL:
        return cases
    if isinstance(count, str):
        return [case for case in cases if count in case.name.partition("[")[2]]
    if parameter is None:
        return cases[:count]
    values = {case.callspec.params[parameter] for case in cases}
    chosen = sorted(values, key=lambda value: _rank(cases[0].originalname, value))[:count]
    return [case for case in cases if case.callspec.params[parameter] in chosen]


def _rank(*parts):
    return hashlib.sha256("\n".join(parts).encode()).digest()
