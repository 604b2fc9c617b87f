"""Finds the database behind an error of the project's code, and whether a write may have committed.

Django's errors name neither, and `errors_occurred` is local to a thread and reset by a reconnect.
Their tracebacks have both, and reading those costs a successful query nothing.
"""

from collections.abc import Iterator, Mapping
from traceback import walk_tb
from typing import Any, Final

import django.db
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorWrapper
from django.db.utils import DatabaseErrorWrapper

from coordination.connections.database_errors import ErrorKind, classify, sqlstate_of
from coordination.exceptions import CoordinationError

_EXECUTING: Final = ("_execute", "_executemany")
_NO_REPLY: Final = ("", "08")
"""The SQLSTATE classes without a reply of the server. A pooler reports its loss as class 08."""


def causes(error: BaseException, *, with_context: bool = False) -> list[BaseException]:
    """Return `error`, its causes and the members of its groups, the outermost first."""
    found = [error]
    for current in found:
        members = current.exceptions if isinstance(current, BaseExceptionGroup) else ()
        context = current.__context__ if with_context else None
        for cause in (current.__cause__, context, *members):
            if cause is not None and cause not in found:
                found.append(cause)
    return found


def database_of(error: BaseException) -> str | None:
    """Return the alias of the connection for which Django has converted a driver's error."""
    for _, variables in _frames(error):
        if isinstance(converter := variables.get("self"), DatabaseErrorWrapper):
            return str(converter.wrapper.alias)  # type: ignore[attr-defined]
    return None


def has_unknown_outcome(raised: BaseException) -> bool:
    """Return whether `raised`, or an error that it replaced, reports a possibly committed write."""
    errors = causes(raised, with_context=True)
    # Concord raises a definite error from a lost reply once it has learned the outcome.
    resolved: list[BaseException] = []
    for error in errors:
        if isinstance(error, CoordinationError) and error.applied is False:
            resolved += causes(error)
    for error in errors:
        if isinstance(error, CoordinationError):
            if error not in resolved:
                return True
        elif error.__cause__ not in resolved and _lost_its_commit(error):
            return True
    return False


def _lost_its_commit(error: BaseException) -> bool:
    if not isinstance(error, django.db.Error) or classify(error) is not ErrorKind.UNREACHABLE:
        return False
    for function, variables in _frames(error):
        owner = variables.get("self")
        if function == "_commit" and isinstance(owner, BaseDatabaseWrapper):
            return True
        if function in _EXECUTING and isinstance(owner, CursorWrapper):
            has_reply = sqlstate_of(error)[:2] not in _NO_REPLY
            is_read = str(variables.get("sql")).lstrip("( \t\n").upper().startswith("SELECT")
            return not (has_reply or is_read) and _is_in_autocommit(owner)
    return False


def _is_in_autocommit(cursor: CursorWrapper) -> bool:
    """Ask the driver's closed session, because Django's connection has left `atomic()` by now."""
    session = getattr(cursor.cursor, "connection", None)
    return bool(getattr(session, "autocommit", True))  # only psycopg can say no


def _frames(error: BaseException) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the function's name and the variables of each frame of `django.db`."""
    for frame, _ in walk_tb(error.__traceback__):
        if str(frame.f_globals.get("__name__")).startswith("django.db."):
            yield frame.f_code.co_name, frame.f_locals
