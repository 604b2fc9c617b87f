"""Only `commit_guards.commit_sql` makes the COMMIT or PREPARE TRANSACTION of a user's transaction.

A sender that bypasses it would commit without the transaction's locks.
"""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2] / "coordination"
ENDS_TRANSACTION = re.compile(r"(^|;)\s*(COMMIT( AND CHAIN)?\s*(;|$)|PREPARE TRANSACTION\b)")
DRIVER_CONNECTION = re.compile(r"\b(raw|session|connection\.connection|session_of\(.*\))$")
#: The modules that may, each with its number of such places.
SENDERS = {
    "connections/django_db/commit_guards.py": 3,
    # These end transactions that have only Concord's own statements.
    "connections/django_db/held_session.py": 1,
    "connections/django_db/lazy_transaction.py": 2,
    "connections/sqlite/django_file.py": 1,
    "connections/sqlite/sidecar.py": 2,
    "transactions/block/prepared_branches.py": 1,
    # These begin COMMIT PREPARED, whose guards its PREPARE TRANSACTION has consumed.
    "transactions/branches/xa.py": 1,
    "transactions/deciding/sessions.py": 1,
    # This is a line of Django's query log.
    "transactions/block/databases.py": 1,
}


def count_senders(source):
    """Count the statements, and the calls of a driver's `commit()`, that end a transaction."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    count = 0
    for node in nodes:
        match node:
            case ast.Constant(value=str(text)) if id(node) not in docstrings:
                count += bool(ENDS_TRANSACTION.search(text))
            case ast.Attribute(attr="commit", value=owner):
                count += bool(DRIVER_CONNECTION.search(ast.unparse(owner)))
    return count


def test_no_other_module_ends_a_transaction():
    sources = {
        path.relative_to(ROOT).as_posix(): path.read_text()
        for path in ROOT.rglob("*.py")
        if "migrations" not in path.relative_to(ROOT).parts
    }
    likely = {
        name: text for name, text in sources.items() if re.search("COMMIT|PREPARE|\\.commit", text)
    }

    found = {name: count for name, text in likely.items() if (count := count_senders(text))}

    assert found == SENDERS


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ('run(Statement("COMMIT"))', 1),
        ('run(f"{check}; COMMIT")', 1),
        ('run(f"PREPARE TRANSACTION {name}")', 1),
        ("raw.commit()", 1),
        ("connection.connection.commit()", 1),
        ('run(f"COMMIT PREPARED {name}")', 0),
        ("connection.commit()", 0),
    ],
)
def test_senders_are_recognized(source, count):
    assert count_senders(source) == count
