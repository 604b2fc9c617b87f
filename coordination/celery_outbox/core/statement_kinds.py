"""Classifies a transaction's statements by what they can do to the rows that it has inserted."""

import re
from enum import Enum, auto
from typing import Final

_FIRST_WORD: Final = re.compile(r"[\s(]*(\w*)")


class StatementKind(Enum):
    """Any statement that is not recognized is `OTHER`, which is always safe."""

    QUERY = auto()
    """It leaves the transaction, its savepoints and its settings as they are."""
    SAVEPOINT = auto()
    """It creates or releases a savepoint."""
    ROLLBACK = auto()
    """It undoes at least the work since the last savepoint."""
    OTHER = auto()
    """It may undo rows, commit them, or make the transaction read-only."""


_KINDS: Final = {
    **dict.fromkeys(["SELECT", "INSERT", "UPDATE", "DELETE", "WITH"], StatementKind.QUERY),
    **dict.fromkeys(["SAVEPOINT", "RELEASE"], StatementKind.SAVEPOINT),
    "ROLLBACK": StatementKind.ROLLBACK,
}


def kind_of(sql: object) -> StatementKind:
    """Return the kind of a statement, which the driver may also get as bytes or as an object."""
    if not isinstance(sql, str) or ";" in sql or "set_config" in sql.lower():
        return StatementKind.OTHER
    match = _FIRST_WORD.match(sql)
    return _KINDS.get(match[1].upper() if match else "", StatementKind.OTHER)
