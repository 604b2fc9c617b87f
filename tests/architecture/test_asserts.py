"""`python -O` removes asserts, so the package uses them only to narrow types."""

import ast
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[2] / "coordination"


def is_plain(node):
    """Return whether evaluating the expression can have no side effect."""
    return not any(
        isinstance(each, ast.Call | ast.NamedExpr | ast.Await) for each in ast.walk(node)
    )


def narrows_a_type(test):
    match test:
        case ast.UnaryOp(op=ast.Not(), operand=operand):
            return narrows_a_type(operand)
        case ast.Compare(left=value, ops=[ast.IsNot()], comparators=[ast.Constant(value=None)]):
            return is_plain(value)
        case ast.Call(func=ast.Name(id="isinstance"), args=[value, _]):
            return is_plain(value)
    return False


@pytest.mark.parametrize("source", ["not alone", "commit() is not None", "isinstance(run(), int)"])
def test_guards_and_side_effects_are_recognized(source):
    assert not narrows_a_type(ast.parse(source, mode="eval").body)


def test_no_guarantee_rests_on_an_assert():
    found = [
        f"{path.relative_to(PACKAGE)}:{node.lineno} {ast.unparse(node.test)}"
        for path in sorted(PACKAGE.rglob("*.py"))
        if "assert" in (source := path.read_text())
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Assert) and not narrows_a_type(node.test)
    ]
    assert not found, "Raise an exception instead:\n" + "\n".join(found)
