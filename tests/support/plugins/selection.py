"""Pytest plugin: selects the tests of `make test`, `make test-all` and `make soak`.

Without `--soak`, a test marked `soak` is left out, and n cases run of a test marked `sample(n)`.
With `sample(n, of="using")`, all cases run for n values of that parameter. The choice depends only
on the ids of the cases. It is made among the selected cases, so a case that is named by its id
runs.

`--tier` takes a part of these tests. `make test` runs `core`, and `matrix` has those that
`.ci/matrix-tests` lists. `ci-rest` has the others, but of the dashboard's only those marked
`live_page`.
"""

import hashlib
from collections import defaultdict

import pytest

MATRIX_LIST = ".ci/matrix-tests"
#: The tests in these folders are in the core tier, unless they are marked `slow` or `alone`.
CORE_FOLDERS = {"architecture", "unit", "contract", "integration"}
#: The core tier has one case of each test in these folders, unless the test is marked `core`.
SERVER_FOLDERS = {"contract", "integration"}


def pytest_addoption(parser):
    parser.addoption(
        "--soak", action="store_true", help="also run tests marked `soak`, and every sampled case"
    )
    parser.addoption(
        "--tier",
        choices=["core", "matrix", "ci-rest"],
        help="run only the tests of make's target test, matrix or test-ci-rest",
    )


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    selected = set()
    listed = MatrixList(config.rootpath / MATRIX_LIST)
    for cases in _by_test(items):
        sampled = _sampled(cases)
        core = _core(sampled)
        everything = set(cases if config.option.soak else sampled)
        rest = everything - core
        matrix = {case for case in everything if listed.has(case, is_core=case in core)}
        ci_rest = set(filter(_runs_in_ci, rest - matrix))
        tiers = {None: everything, "core": core, "matrix": matrix, "ci-rest": ci_rest}
        selected |= tiers[config.option.tier]
    config.hook.pytest_deselected(items=[item for item in items if item not in selected])
    items[:] = [item for item in items if item in selected]


class MatrixList:
    """The lines of `.ci/matrix-tests`."""

    def __init__(self, path):
        lines = path.read_text().splitlines() if path.exists() else []
        paths = [line.split() for line in lines if line.startswith("tests/")]
        self._whole = self._prefixes(words[0] for words in paths if words[1:] != ["core"])
        self._any = self._prefixes(words[0] for words in paths)
        self._deselected = tuple(
            line.removeprefix("--deselect=") for line in lines if line.startswith("--deselect=")
        )

    def has(self, case, *, is_core):
        """Return whether `make matrix` runs the case."""
        is_listed = f"{case.nodeid}[".startswith(self._any if is_core else self._whole)
        is_left_out = case.nodeid.startswith(self._deselected) or _is_marked(case, "alone")
        return is_listed and not is_left_out

    @staticmethod
    def _prefixes(paths):
        return tuple(path + separator for path in paths for separator in ("/", "::", "["))


def _by_test(items):
    cases = defaultdict(list)
    for item in items:
        cases[item.nodeid.partition("[")[0]].append(item)
    return cases.values()


def _sampled(cases):
    """Return the cases of one test that run without `--soak`."""
    candidates = [case for case in cases if not _is_marked(case, "soak")]
    marker = cases[0].get_closest_marker("sample")
    if marker and "of" in marker.kwargs:
        sample = _limit_values(candidates, parameter=marker.kwargs["of"], count=marker.args[0])
    else:
        sample = _limit(candidates, "sample")
    return sample | {case for case in cases if _has_parameter_mark(case, "core")}


def _core(cases):
    """Return the cases of one test that `make test` runs."""
    marked = [case for case in cases if _is_marked_core(case)]
    quick = [case for case in cases if _is_quick(case) and not _is_marked(case, "core")]
    if quick and _is_in(quick[0], SERVER_FOLDERS):
        quick = [min(quick, key=lambda case: _rank(case.nodeid))]
    return _limit(marked, "core") | set(quick)


def _limit(cases, marker_name):
    """Return as many cases as their marker's argument says, or all if there is none."""
    by_size = defaultdict(list)
    for case in sorted(cases, key=lambda case: _rank(case.nodeid)):
        marker = case.get_closest_marker(marker_name)
        by_size[marker.args[0] if marker and marker.args else None].append(case)
    return {case for size, group in by_size.items() for case in group[:size]}


def _limit_values(cases, *, parameter, count):
    """Return the cases that have one of `count` values of a parameter."""
    by_value = defaultdict(list)
    for case in cases:
        by_value[case.callspec.params[parameter]].append(case)
    values = sorted(by_value, key=lambda value: _rank(cases[0].originalname, value))
    return {case for value in values[:count] for case in by_value[value]}


def _runs_in_ci(case):
    return not case.nodeid.startswith("tests/dashboard/") or _is_marked(case, "live_page")


def _is_quick(case):
    return _is_in(case, CORE_FOLDERS) and not _is_marked(case, "slow", "alone")


def _is_in(case, folders):
    return not folders.isdisjoint(case.nodeid.partition("::")[0].split("/"))


def _is_marked(case, *names):
    return any(case.get_closest_marker(name) for name in names)


def _is_marked_core(case):
    """Return whether the case is marked `core`, and no nearer marker says `slow` or `alone`."""
    if _has_parameter_mark(case, "core"):
        return True
    if _has_parameter_mark(case, "slow", "alone"):
        return False
    for node in reversed(case.listchain()):
        names = {marker.name for marker in node.own_markers}
        if names & {"core", "slow", "alone"}:
            return "core" in names
    return False


def _has_parameter_mark(case, *names):
    marks = case.callspec.marks if hasattr(case, "callspec") else ()
    return any(mark.name in names for mark in marks)


def _rank(*parts):
    return hashlib.sha256("\n".join(parts).encode()).digest()
