"""Classifies database errors, for all of Concord.

An exception's class says too little. Django raises `InternalError` for a read-only PostgreSQL, and
`OperationalError` both for a restart and for a value that is too large. So catch `DATABASE_ERRORS`,
and decide with `classify`, `is_outage` or `is_transient`.
"""

from enum import Enum, auto
from typing import Final

import django.db
import psycopg

from coordination.connections import sqlstates
from coordination.exceptions import OutcomeUnknown, StoreUnavailable


class StatementError(Exception):
    """The server rejected a statement, which had no effect. `sqlstate` gives the reason."""

    def __init__(self, message: str, *, sqlstate: str) -> None:
        super().__init__(message)
        self.sqlstate = sqlstate


class ErrorKind(Enum):
    """Why a statement failed. The kind does not say whether the statement was applied."""

    UNREACHABLE = auto()
    """The server is down, restarting, silent or out of connections."""
    READ_ONLY = auto()
    FULL = auto()
    """The server is out of disk space or memory."""
    CONFLICT = auto()
    """A serialization failure, a deadlock or a busy SQLite file."""
    TIMEOUT = auto()
    """The server cancelled the statement, or its wait for a lock."""
    BAD_VALUE = auto()
    """A value that this database can never store, because of its size, range or encoding."""
    CONSTRAINT = auto()
    MISSING_SCHEMA = auto()
    """A table, column or function does not exist, as before `migrate`."""
    DENIED = auto()
    MISTAKE = auto()
    """Any other error in the caller's statement or use of the connection."""


_WRAPPERS: Final = (django.db.Error, StoreUnavailable, OutcomeUnknown)
DATABASE_ERRORS: Final = (*_WRAPPERS, StatementError)
"""The exceptions of a failed query, whether it used the ORM or Concord's own SQL."""

_OUTAGES: Final = (ErrorKind.UNREACHABLE, ErrorKind.READ_ONLY, ErrorKind.FULL)
_TRANSIENT: Final = (*_OUTAGES, ErrorKind.CONFLICT, ErrorKind.TIMEOUT)
_MAY_QUOTE_VALUES: Final = (None, ErrorKind.BAD_VALUE, ErrorKind.MISTAKE)
_SAFE_SQLSTATES: Final = (*sqlstates.CLASSES_WITHOUT_VALUES, sqlstates.FEATURE_NOT_SUPPORTED)

_FATAL_SEVERITIES: Final = ("FATAL", "PANIC")
"""These end the session whatever the SQLSTATE, possibly after the commit record was written."""
_POSTGRESQL_PREFIXES: Final[dict[ErrorKind, tuple[str, ...]]] = {
    ErrorKind.UNREACHABLE: (*sqlstates.CONNECTION_FAILURES, "40003", "53300", "57P04", "58"),
    ErrorKind.READ_ONLY: (sqlstates.READ_ONLY,),
    ErrorKind.FULL: ("53000", "53100", sqlstates.OUT_OF_MEMORY),
    ErrorKind.CONFLICT: (sqlstates.SERIALIZATION_FAILURE, "40P01"),
    ErrorKind.TIMEOUT: sqlstates.TIMEOUTS,
    ErrorKind.BAD_VALUE: ("22", "54"),
    ErrorKind.CONSTRAINT: ("23",),
    ErrorKind.MISSING_SCHEMA: (
        sqlstates.UNDEFINED_TABLE,
        sqlstates.UNDEFINED_COLUMN,
        sqlstates.UNDEFINED_FUNCTION,
    ),
    ErrorKind.DENIED: (sqlstates.INSUFFICIENT_PRIVILEGE,),
}
_POSTGRESQL_MESSAGES: Final = (
    (sqlstates.FEATURE_NOT_SUPPORTED, "SQL_ASCII", ErrorKind.BAD_VALUE),
    (sqlstates.FEATURE_NOT_SUPPORTED, "hot standby", ErrorKind.READ_ONLY),
    (sqlstates.PROGRAM_LIMIT_EXCEEDED, "to avoid wraparound", ErrorKind.READ_ONLY),
    (sqlstates.PROGRAM_LIMIT_EXCEEDED, "NOTIFY", ErrorKind.FULL),
)
"""The errors that share their SQLSTATE with another kind, and a part of their message."""
_WRAPAROUND_FUNCTIONS: Final = ("GetNewTransactionId", "GetNewMultiXactId")
"""These identify a refusal to assign transaction ids, also if the server translates messages."""

NO_ANSWER: Final = "no answer in time"
"""The reason that Concord's own PostgreSQL connections give when their deadline passes."""

# An error while connecting has no SQLSTATE. The last one is PgBouncer's.
NO_CONNECTION_LEFT: Final = (
    "too many clients",
    "too many connections",
    "connection slots",
    "max_client_conn",
)

_SQLITE_NAMES: Final[dict[ErrorKind, tuple[str, ...]]] = {
    ErrorKind.UNREACHABLE: ("SQLITE_CANTOPEN", "SQLITE_IOERR", "SQLITE_CORRUPT", "SQLITE_NOTADB"),
    ErrorKind.READ_ONLY: ("SQLITE_READONLY",),
    ErrorKind.FULL: ("SQLITE_FULL", "SQLITE_NOMEM"),
    ErrorKind.CONFLICT: ("SQLITE_BUSY", "SQLITE_LOCKED", "SQLITE_PROTOCOL"),
    ErrorKind.TIMEOUT: ("SQLITE_INTERRUPT",),
    ErrorKind.BAD_VALUE: ("SQLITE_TOOBIG", "SQLITE_MISMATCH"),
    ErrorKind.CONSTRAINT: ("SQLITE_CONSTRAINT",),
    ErrorKind.DENIED: ("SQLITE_PERM", "SQLITE_AUTH"),
}
"""These are prefixes: an extended code, such as SQLITE_BUSY_SNAPSHOT, adds to the name."""
_SQLITE_MISSING_SCHEMA: Final = ("no such table", "no such column", "has no column named")

_MYSQL_DRIVERS: Final = frozenset({"MySQLdb", "pymysql", "mysql"})
_MYSQL_NUMBERS: Final[dict[ErrorKind, tuple[int, ...]]] = {
    ErrorKind.UNREACHABLE: (
        1040,
        1203,
        1226,  # too many connections
        1045,
        1049,
        1129,  # the login was refused
        1047,
        1053,
        1927,
        4031,  # the server is not ready, or has ended the session
        1152,
        1158,
        1159,
        1160,
        1161,  # network errors at the server
        2002,
        2003,
        2005,
        2006,
        2013,
        2026,
        2055,  # and at the client
    ),
    ErrorKind.READ_ONLY: (1036, 1290, 1792, 1836, 1874),
    ErrorKind.FULL: (3, 1021, 1030, 1037, 1041, 1114),
    ErrorKind.CONFLICT: (1020, 1213, 3101),
    ErrorKind.TIMEOUT: (1205, 1317, 1969, 3024, 3572),
    ErrorKind.BAD_VALUE: (1118, 1153, 1264, 1265, 1292, 1366, 1406, 1690, 2020, 3140, 3157),
    ErrorKind.CONSTRAINT: (1048, 1062, 1364, 1451, 1452, 3819, 4025),
    ErrorKind.MISSING_SCHEMA: (1054, 1146, 1305),
    ErrorKind.DENIED: (1044, 1142, 1143, 1227),
}

_DRIVERS: Final = _MYSQL_DRIVERS | {"psycopg", "psycopg2", "sqlite3"}
_CLASS_NAMES: Final = {
    "StoreUnavailable": ErrorKind.UNREACHABLE,
    "OutcomeUnknown": ErrorKind.UNREACHABLE,
    "OperationalError": ErrorKind.UNREACHABLE,
    "InterfaceError": ErrorKind.UNREACHABLE,
    # psycopg raises this if a COMMIT gets two replies, one from the server and one from a pooler.
    "InternalError": ErrorKind.UNREACHABLE,
    "DataError": ErrorKind.BAD_VALUE,
    "IntegrityError": ErrorKind.CONSTRAINT,
}
"""For errors without a code. Django and every driver have their own classes with these names."""


def classify(error: BaseException | None) -> ErrorKind | None:
    """Return the kind of a driver's, Django's or Concord's error, or None for another exception.

    StoreUnavailable and OutcomeUnknown have the kind of the server's error that caused them.
    Without one they are UNREACHABLE, whatever the store.
    """
    chain = _chain(error)
    if not chain:
        return None
    return _kind_by_code(chain[-1]) or _kind_by_class(chain[0])


def is_outage(error: BaseException | None) -> bool:
    """Return whether the database is unreachable, read-only or full."""
    return classify(error) in _OUTAGES


def is_transient(error: BaseException | None) -> bool:
    """Return whether the same statement may succeed later: after an outage, conflict or timeout."""
    return classify(error) in _TRANSIENT


def is_refusal(error: BaseException) -> bool:
    """Return whether a server has refused a connection because it has none left."""
    return any(text in str(error) for text in NO_CONNECTION_LEFT)


def is_unanswered(error: BaseException) -> bool:
    """Return whether Concord's own SQL was sent, and had no reply by the client's deadline."""
    return isinstance(error, OutcomeUnknown) and error.reason == NO_ANSWER


def has_safe_summary(error: BaseException | None) -> bool:
    """Return whether the first line of a driver's error cannot quote a row or a parameter."""
    if getattr(getattr(error, "diag", None), "source_function", None) == "exec_stmt_raise":
        return False  # a trigger chooses its own text, with any SQLSTATE
    sqlstate = sqlstate_of(error)
    kind = classify(error)
    if kind is ErrorKind.CONSTRAINT and not sqlstate:  # MySQL quotes the duplicate
        return hasattr(error, "sqlite_errorname")
    return kind not in _MAY_QUOTE_VALUES or sqlstate.startswith(_SAFE_SQLSTATES)


def sqlstate_of(error: BaseException | None) -> str:
    """Return the SQLSTATE that the server sent for `error`, or "" if it sent none."""
    cause = driver_error(error)
    return getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None) or ""


def driver_error(error: BaseException | None) -> BaseException | None:
    """Return the innermost database error in `error`, or None if it is another exception."""
    chain = _chain(error)
    return chain[-1] if chain else None


def ends_session(error: BaseException | None) -> bool:
    """Return whether psycopg's `error` is the server's last message on its connection."""
    return isinstance(error, psycopg.Error) and (
        (error.sqlstate or "").startswith(sqlstates.CONNECTION_FAILURES)
        or error.diag.severity_nonlocalized in _FATAL_SEVERITIES
    )


def _chain(error: BaseException | None) -> list[BaseException]:
    """Return the database error `error` and those that it wraps, with the driver's error last."""
    chain: list[BaseException] = []
    while isinstance(error, _WRAPPERS) and error not in chain:
        chain.append(error)
        error = error.__cause__
    if error is not None and (isinstance(error, StatementError) or _packages(error) & _DRIVERS):
        chain.append(error)
    return chain


def _packages(error: BaseException) -> set[str]:
    # Most drivers are not installed, so their classes cannot be imported.
    return {base.__module__.partition(".")[0] for base in type(error).__mro__}


def _kind_by_code(error: BaseException) -> ErrorKind | None:
    if _packages(error) & _MYSQL_DRIVERS:
        return _mysql_kind(error)
    if name := getattr(error, "sqlite_errorname", ""):
        is_missing = any(text in str(error) for text in _SQLITE_MISSING_SCHEMA)
        return ErrorKind.MISSING_SCHEMA if is_missing else _kind_by_prefix(name, _SQLITE_NAMES)
    if sqlstate := sqlstate_of(error):
        return _postgresql_kind(error, sqlstate)
    return None


def _postgresql_kind(error: BaseException, sqlstate: str) -> ErrorKind:
    if ends_session(error):
        return ErrorKind.UNREACHABLE
    if getattr(getattr(error, "diag", None), "source_function", None) in _WRAPAROUND_FUNCTIONS:
        return ErrorKind.READ_ONLY
    summary = str(error).partition("\n")[0]  # later lines can quote the caller's values
    for shared_sqlstate, text, kind in _POSTGRESQL_MESSAGES:
        if sqlstate == shared_sqlstate and text in summary:
            return kind
    return _kind_by_prefix(sqlstate, _POSTGRESQL_PREFIXES)


def _mysql_kind(error: BaseException) -> ErrorKind | None:
    number = error.args[0] if error.args else None
    if not isinstance(number, int) or number <= 0:
        return None
    kinds = (kind for kind, numbers in _MYSQL_NUMBERS.items() if number in numbers)
    return next(kinds, ErrorKind.MISTAKE)


def _kind_by_prefix(code: str, table: dict[ErrorKind, tuple[str, ...]]) -> ErrorKind:
    kinds = (kind for kind, prefixes in table.items() if code.startswith(prefixes))
    return next(kinds, ErrorKind.MISTAKE)


def _kind_by_class(error: BaseException) -> ErrorKind:
    for base in type(error).__mro__:
        if base.__name__ in _CLASS_NAMES:
            return _CLASS_NAMES[base.__name__]
    return ErrorKind.MISTAKE
