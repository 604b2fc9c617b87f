"""Describes a participant's exception without its message, which may quote encrypted arguments.

The description is stored in clear as a vote's reason or a branch's error.
"""

from coordination.connections import sqlstates
from coordination.connections.database_errors import driver_error, sqlstate_of
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.security import encryption
from coordination.transactions.errors import violated_constraint


def describe_without_values(error: Exception) -> str:
    """Describe a participant's exception without revealing the participant's arguments.

    Return the class name and the details that cannot quote an argument, such as a constraint's
    name.
    """
    name = type(error).__name__
    if isinstance(error, CoordinationError) and not isinstance(error, InvalidArgument):
        return f"{name}: {error}"
    sqlstate = sqlstate_of(error) or sqlstate_of(error.__cause__)
    # Prefer the driver's own message, because an exception that wraps it may add values.
    summary = str(driver_error(error.__cause__) or error).partition("\n")[0] if sqlstate else ""
    if sqlstate.startswith(sqlstates.CLASSES_WITHOUT_VALUES):
        return f"{name}: {summary}"
    hidden = encryption.for_logging(error)
    if kind := sqlstates.CONSTRAINT_KINDS.get(sqlstate):
        violation = f"{name}: violates {kind} constraint"
        constraint = violated_constraint(error)
        return f'{violation} "{constraint}"' if constraint else violation
    return f"{hidden}, SQLSTATE {sqlstate}" if sqlstate else str(hidden)
