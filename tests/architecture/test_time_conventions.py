"""Conventions that keep tests from depending on the speed of the machine."""

import ast
import re
from pathlib import Path

import pytest

from tests.support.deadlines import within
from tests.support.waiting import until

TESTS = Path(__file__).resolve().parents[1]
#: The helpers themselves, and a project that runs with the tree of an earlier release.
EXEMPT = ("support/waiting.py", "support/deadlines.py", "released/project/")
#: Playwright's `wait_for_timeout` is allowed, because `pass_time` would stall a page's handlers.
SLEEP = re.compile(r"(.*\.)?(sleep|Event\(\)\.wait)")
CLOCK = re.compile(r"(.*\.)?(monotonic|perf_counter)(_ns)?|time\.time")
WAITING_HELPER = re.compile(r"_?a?(until|wait_until|eventually|pass_time|within)")
#: Most files have none of these words, and parsing them all would take seconds.
RELEVANT = re.compile(
    r"sleep|\(\)\.wait|monotonic|perf_counter|time\.time|\.waited|pass_time"
    r"|def _?a?(until|wait_until|eventually|within)"
)
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def sleeps(tree):
    """Find sleeps. `asyncio.sleep(0)` only yields, and a wait without a timeout blocks for ever."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and SLEEP.fullmatch(ast.unparse(node.func)):
            durations = [ast.unparse(each) for each in (*node.args, *node.keywords)]
            if durations not in ([], ["0"]):
                yield node


def waiting_helpers(tree):
    """Find functions named like a helper, and loops that only sleep until a condition holds."""
    for node in tree.body:
        if isinstance(node, FUNCTIONS) and WAITING_HELPER.fullmatch(node.name):
            yield node
    for node in ast.walk(tree):
        if isinstance(node, ast.While):
            steps = [ast.unparse(each) for each in node.body if not isinstance(each, ast.Assert)]
            is_idle = all(re.match(r"(await a)?pass_time\([\w.]+\)$", step) for step in steps)
            if steps and is_idle:
                yield node


def grows_with_time(node, durations):
    match node:
        case ast.Call(func=ast.Name("max" | "min" | "sum" | "abs" | "int" | "round")):
            return any(grows_with_time(each, durations) for each in node.args)
        case ast.Call():
            return bool(CLOCK.fullmatch(ast.unparse(node.func)))
        case ast.BinOp(left=inner) | ast.Subscript(value=inner):
            return grows_with_time(inner, durations)
        case ast.Attribute():
            return node.attr == "waited"
    return isinstance(node, ast.Name) and node.id in durations


def measured_durations(tree):
    """Return the names of the variables that receive the difference of two times."""
    names = set()
    for node in ast.walk(tree):
        match node:
            case ast.Assign([ast.Name(name) | ast.Subscript(ast.Name(name))], value) | ast.Call(
                ast.Attribute(ast.Name(name), "append"), [value]
            ) if isinstance(getattr(value, "op", None), ast.Sub) and grows_with_time(value, ()):
                names.add(name)
    return names


def time_limits(tree):
    """Find assertions with a measured time on the lesser side of a comparison."""
    durations = measured_durations(tree)
    assertions = [node for node in ast.walk(tree) if isinstance(node, ast.Assert)]
    for node in (each for assertion in assertions for each in ast.walk(assertion.test)):
        if isinstance(node, ast.Compare):
            sides = [node.left, *node.comparators]
            for left, operator, right in zip(sides, node.ops, sides[1:], strict=False):
                lesser = {ast.Lt: left, ast.LtE: left, ast.Gt: right, ast.GtE: right}
                if grows_with_time(lesser.get(type(operator)), durations):
                    yield node


RULES = {
    sleeps: "use `until()` or `pass_time()`",
    waiting_helpers: "use `until()`",
    time_limits: "count instead, or use `within()` in a test that is marked `alone`",
}


def test_no_test_sleeps_polls_or_limits_time_without_the_helpers():
    found = []
    for path in sorted(TESTS.rglob("*.py")):
        if not (name := path.relative_to(TESTS).as_posix()).startswith(EXEMPT):
            if not RELEVANT.search(source := path.read_text()):
                continue
            tree = ast.parse(source)
            for rule, advice in RULES.items():
                found += [f"tests/{name}:{node.lineno}: {advice}" for node in rule(tree)]

    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("source", "rule"),
    [
        ("time.sleep(1)", sleeps),
        ("sleep(seconds)", sleeps),
        ("await asyncio.sleep(0.1)", sleeps),
        ("threading.Event().wait(timeout=1)", sleeps),
        ("def wait_until(condition): ...", waiting_helpers),
        ("while not ready():\n assert alive()\n pass_time(0.01)", waiting_helpers),
        ("assert time.monotonic() - started < 1", time_limits),
        ("assert deadline >= clock.monotonic()", time_limits),
        ("took = time.perf_counter() - started\nassert 0.2 < took < 1", time_limits),
        ("took.append(monotonic() - started)\nassert max(took[1:]) < 1", time_limits),
        ("assert grant.waited < 2", time_limits),
        ("await asyncio.sleep(0)", None),
        ("threading.Event().wait()", None),
        ("while running():\n work()\n pass_time(0.01)", None),
        ("assert time.monotonic() - started >= 1", None),
    ],
)
def test_each_rule_detects_its_violations_and_nothing_else(source, rule):
    broken = [each for each in RULES if list(each(ast.parse(source)))]

    assert RELEVANT.search(source)
    assert broken == ([rule] if rule else [])


def test_time_limit_fails_in_a_test_that_is_not_alone():
    with pytest.raises(pytest.fail.Exception, match="alone"), within(600):
        pass


@pytest.mark.alone
def test_time_limit_fails_when_it_is_exceeded():
    with pytest.raises(AssertionError, match="took"), within(0, slack_s=0):
        pass


def test_waiting_cannot_serve_as_a_tight_time_limit():
    with pytest.raises(AssertionError, match="within"):
        until(lambda: True, within_s=1)


def test_waiting_returns_the_value_after_the_errors_that_it_retries():
    divisors = iter([0, 0, 2])

    assert until(lambda: 6 // next(divisors), retry_on=ZeroDivisionError) == 3
