"""Describes a participant's exception without its message, which may quote encrypted arguments.

The description is stored in clear as a vote's reason or a branch's error.
"""

from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.security import encryption
from coordination.transactions.errors import violated_constraint

_CLASSES_WITHOUT_VALUES = ("08", "25", "40", "53", "55", "57", "CC")
"""The SQLSTATE classes for connections, conflicts, limits, timeouts and Concord's own errors."""
_CONSTRAINT_KINDS = {
    "23001": "foreign key",
    "23502": "not-null",
    "23503": "foreign key",
    "23505": "unique",
    "23514": "check",
    "23P01": "exclusion",
}


def describe_without_values(error: Exception) -> str:
    """Describe a participant's exception without revealing the participant's arguments.

    Return the class name and the details that cannot quote an argument, such as a constraint's
    name.
    """
    name = type(error).__name__
    if isinstance(error, CoordinationError) and not isinstance(error, InvalidArgument):
        return f"{name}: {error}"
    sqlstate = str(getattr(error, "sqlstate", "") or getattr(error.__cause__, "sqlstate", "") or "")
    # Prefer the driver's own message, because an exception that wraps it may add values.
    summary = str(error.__cause__ or error).partition("\n")[0] if sqlstate else ""
    if sqlstate.startswith(_CLASSES_WITHOUT_VALUES):
        return f"{name}: {summary}"
    hidden = encryption.for_logging(error)
    if kind := _CONSTRAINT_KINDS.get(sqlstate):
        violation = f"{name}: violates {kind} constraint"
        constraint = violated_constraint(error)
        return f'{violation} "{constraint}"' if constraint else violation
    return f"{hidden}, SQLSTATE {sqlstate}" if sqlstate else str(hidden)
