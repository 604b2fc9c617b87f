"""A search for the name of an SQL function or a queue's lane finds every use.

A long call of an SQL function also names its arguments.
"""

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
POSITIONAL_MAX = 5
CALL = re.compile(r"\b(concord_\w+)\(")


def arguments_at(code, start):
    """Return the arguments from `start` to the closing parenthesis, without their nested parts."""
    depth = 0
    outermost = ""
    for token in re.finditer(r"'[^']*'|.", code[start:]):
        if token[0] in {"(", "["}:
            depth += 1
        elif token[0] in {")", "]"}:
            depth -= 1
        elif depth == 0 and not token[0].startswith("'"):
            outermost += token[0]
        if depth < 0:
            break
    return outermost.split(",")


def long_positional_calls(code):
    for call in CALL.finditer(code):
        arguments = arguments_at(code, call.end())
        is_named = all("=>" in argument for argument in arguments)
        if call[1] in FUNCTIONS and len(arguments) > POSITIONAL_MAX and not is_named:
            yield call[1]


def builds_function_name(code):
    prefixes = BUILT_NAME.findall(code)
    return any(name.startswith(prefix) for prefix in prefixes for name in FUNCTIONS)


@pytest.fixture(scope="module")
def modules():
    root = PACKAGE.parent
    return {
        path.relative_to(root).as_posix(): path.read_text()
        for package in ("coordination", "dashboard")
        for path in (root / package).rglob("*.py")
        if path.parent.name != "migrations"
    }


def test_long_call_names_its_arguments(modules):
    calls = [(name, call) for name, code in modules.items() for call in long_positional_calls(code)]

    assert calls == [], "Write each argument as `p_name => %(name)s`."


def test_no_caller_builds_the_name_of_a_function(modules):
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
