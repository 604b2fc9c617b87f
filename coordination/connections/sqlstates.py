"""The names of PostgreSQL's error codes (SQLSTATEs) that Concord reacts to.

To decide whether to retry, use `database_errors.classify`. Compare a code only where one statement
expects one particular error.
"""

from typing import Final

FEATURE_NOT_SUPPORTED: Final = "0A000"
DIVISION_BY_ZERO: Final = "22012"
UNIQUE_VIOLATION: Final = "23505"
SERIALIZATION_FAILURE: Final = "40001"
INSUFFICIENT_PRIVILEGE: Final = "42501"
UNDEFINED_COLUMN: Final = "42703"
UNDEFINED_OBJECT: Final = "42704"
UNDEFINED_FUNCTION: Final = "42883"
UNDEFINED_TABLE: Final = "42P01"
PROGRAM_LIMIT_EXCEEDED: Final = "54000"
NOT_IN_PREREQUISITE_STATE: Final = "55000"
LOCK_TIMEOUT: Final = "55P03"
OUT_OF_MEMORY: Final = "53200"
IN_FAILED_TRANSACTION: Final = "25P02"
READ_ONLY: Final = "25006"

QUERY_CANCELED: Final = "57014"
TIMEOUTS: Final = (QUERY_CANCELED, LOCK_TIMEOUT)
"""A statement that timed out or was cancelled, and a lock timeout."""
CONNECTION_FAILURES: Final = ("08", "57P01", "57P02", "57P03", "57P05", "25P03", "25P04")
"""The prefixes after which the outcome of the running statement is unknown."""
STALE_PREPARED_STATEMENT: Final = ("26000", FEATURE_NOT_SUPPORTED)
"""The statement must be prepared again: DISCARD has removed it, or the schema has changed."""
CLASSES_WITHOUT_VALUES: Final = ("08", "25", "40", "53", "55", "57", "CC")
"""The SQLSTATE classes for connections, conflicts, limits, timeouts and Concord's own errors."""
CONSTRAINT_KINDS: Final = {
    "23001": "foreign key",
    "23502": "not-null",
    "23503": "foreign key",
    UNIQUE_VIOLATION: "unique",
    "23514": "check",
    "23P01": "exclusion",
}
