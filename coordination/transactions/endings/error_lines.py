"""Describes an error in one line that quotes no row, so that equal errors are counted together."""

import re
from typing import Final

from coordination.connections.database_errors import (
    driver_error,
    has_safe_summary,
    sqlstate_of,
)
from coordination.exceptions import CoordinationError, InvalidArgument, TransactionAborted
from coordination.kernel.http_statuses import with_http_status
from coordination.kernel.text_sanitizer import storable
from coordination.security.clear_errors import without_message
from coordination.security.encryption import HIDDEN
from coordination.security.redaction import redact_text
from coordination.transactions.core.endings import VOTED_NO
from coordination.transactions.core.types import BLOCK_PARTICIPANT

CHARS_MAX: Final = 400
_NAME_AND_GID: Final = re.compile(r"^transaction .*? (committed nothing|was not committed): ")
_NUMBER_OR_ID: Final = re.compile(r"\b(?=[a-f-]*\d)[\da-f][\da-f.-]*\b")
_MARKED_EXCEPTION: Final = re.compile(r"^: raised (\w+).*")
_BLOCK_VOTE: Final = re.compile(rf"^{re.escape(BLOCK_PARTICIPANT)}(.*?){VOTED_NO}")


def of_exception(error: BaseException) -> str:
    """Describe the error with which a block ended."""
    name = type(error).__name__
    if isinstance(error, TransactionAborted):
        return of_reason(error.reason or name)
    if isinstance(error, CoordinationError) and not isinstance(error, InvalidArgument):
        return _one_line(f"{name}: {_NAME_AND_GID.sub('', str(error))}")
    cause = driver_error(error)
    if has_safe_summary(cause):
        return _one_line(f"{name}: {cause}")
    if sqlstate := sqlstate_of(error):
        return f"{name}: {type(cause).__name__} (SQLSTATE {sqlstate})"
    return name


def of_reason(reason: str) -> str:
    """Describe an abort. The transaction's page has the message of a participant's exception."""
    line = _one_line(without_message(reason).replace(f" {HIDDEN}", ""))
    participant, separator, vote = line.partition(VOTED_NO)
    vote = _MARKED_EXCEPTION.sub(r": \1", vote)
    line = participant + separator + _NUMBER_OR_ID.sub("#", vote)
    return with_http_status(_BLOCK_VOTE.sub(r"database '\1' failed", line), reason)


def _one_line(text: str) -> str:
    first_line = text.partition("\n")[0]  # later lines can quote the row
    return storable(redact_text(first_line)[:CHARS_MAX])
