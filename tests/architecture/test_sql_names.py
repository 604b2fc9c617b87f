"""A search for the name of an SQL function or a queue's lane finds every use."""

import re

import pytest

from config.sql_functions import PACKAGE, current_definitions
from tests.support.sql_tokens import normalized_lines

FUNCTIONS = current_definitions()
BUILT_NAME = re.compile(
    r"""(?x)
    \b(concord_\w*)
    (?: \{ | %[sI(] | ["']\s*(?:\+|\|\|) )  # a placeholder or a concatenation
    """
)
BUILDS_OTHER_NAMES = {
    "coordination/connections/postgresql/connection.py": "prepared statements",
    "coordination/connections/postgresql/listener.py": "channels",
    "coordination/health/probes/database_inspection.py": "tables",
    "coordination/metrics/definitions.py": "metrics",
    "concord_queue_lock": "advisory locks",
    "concord_queue_try_lock": "advisory locks",
}
NUMBERED_LANE = re.compile(
    r"""(?x)
      concord_queue_(?:lanes|position)\ \(\ \d
    | concord_queue_first\ \(\ [^,]+,[^,]+,\ \d
    | lane\ (?:[<>]=?|=|<>|WHEN)\ \d
    """
)


def builds_function_name(code):
    prefixes = BUILT_NAME.findall(code)
    return any(name.startswith(prefix) for prefix in prefixes for name in FUNCTIONS)


def test_no_caller_builds_the_name_of_a_function():
    root = PACKAGE.parent
    modules = {
        path.relative_to(root).as_posix(): path.read_text()
        for package in ("coordination", "dashboard")
        for path in (root / package).rglob("*.py")
        if path.parent.name != "migrations"
    }

    builders = {name for name, code in (modules | FUNCTIONS).items() if builds_function_name(code)}

    assert builders == set(BUILDS_OTHER_NAMES), "Write each function's name in full."


@pytest.mark.parametrize(
    "code",
    [
        'f"concord_queue_{function}(%s)"',
        '"SELECT concord_{}()".format(function)',
        '"concord_lock_%s" % function',
        '"concord_counter_" + function',
        "EXECUTE 'SELECT concord_' || v_name",
    ],
)
def test_built_name_is_detected(code):
    assert builds_function_name(code)


def test_no_function_refers_to_a_lane_by_number():
    tokens = {
        name: " ".join(normalized_lines(sql.split("$$")[1])) for name, sql in FUNCTIONS.items()
    }

    assert [name for name in tokens if NUMBERED_LANE.search(tokens[name])] == []


def test_every_named_lane_exists():
    """A misspelt name gives NULL, so a scan would silently find no message."""
    used = re.findall(r"concord_queue_lane\(\s*'(.*?)'", "".join(FUNCTIONS.values()))
    defined = re.findall(r"WHEN '(\w+)'", FUNCTIONS["concord_queue_lane"])

    assert set(used) == set(defined)
