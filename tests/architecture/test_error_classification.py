"""Only `coordination.connections` knows which class or code means which kind of database error."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
CONNECTIONS = ROOT / "coordination/connections"
CLASSIFIER = {CONNECTIONS / "database_errors.py", CONNECTIONS / "sqlstates.py"}
AMBIGUOUS_CLASS = re.compile(r"(Operational|Interface|Internal|Data|Programming)Error")
CODE = re.compile(
    r'"(0[8A]|2[2-6]|4[02]|5[3-8])[0-9P]\d\d"|"(sqlstate|pgcode)"|sqlite_error(code|name)'
    r'|"(no such table|(database is )?locked)" in '
)


def sources():
    for package in ("coordination", "concord_dashboard", "dashboard"):
        yield from sorted((ROOT / package).rglob("*.py"))


def decides_by_class(source):
    """Return whether the code uses one of Django's ambiguous classes, other than to create one."""
    if "django.db" not in source or not AMBIGUOUS_CLASS.search(source):
        return False
    nodes = list(ast.walk(ast.parse(source)))
    called = {node.func for node in nodes if isinstance(node, ast.Call)}
    names = (getattr(node, "id", getattr(node, "attr", "")) for node in nodes if node not in called)
    return any(map(AMBIGUOUS_CLASS.fullmatch, names))


def test_only_connections_decides_by_the_class_of_a_database_error():
    others = (path for path in sources() if not path.is_relative_to(CONNECTIONS))
    found = [str(path) for path in others if decides_by_class(path.read_text())]
    assert not found, f"Use coordination.connections.database_errors in {found}"


def test_only_the_classifier_spells_out_error_codes():
    others = (path for path in sources() if path not in CLASSIFIER)
    found = [str(path) for path in others if CODE.search(path.read_text())]
    assert not found, f"Use classify(), or sqlstate_of() and connections.sqlstates, in {found}"


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("from django.db import InterfaceError\nOUTAGES = (InterfaceError,)", True),
        ("isinstance(error, django.db.OperationalError)", True),
        ("raise django.db.OperationalError('down')", False),
    ],
)
def test_decision_by_class_is_detected(source, is_found):
    assert decides_by_class(source) is is_found
