"""Reads the error of a failed run for display."""

from typing import Any, Final

from coordination.celery_outbox import stored_failures
from coordination.celery_outbox.core.states import WITH_ERROR, CeleryState
from coordination.celery_outbox.operator.arguments import read_call
from coordination.exceptions import DecryptionFailed
from coordination.security.redaction import HiddenValue, is_enabled, shown_as
from coordination.security.tracebacks import redacted_message, without_messages

LINE_CHARS_MAX: Final = 200


def read_traceback(row: Any) -> str | HiddenValue | None:
    """Return a row's unmasked traceback, if it has one that can be decrypted."""
    if row.state not in WITH_ERROR or row.failure is None:
        return None
    try:
        failure = stored_failures.from_column(row.failure, row.id)
    except DecryptionFailed, ValueError, TypeError:
        return None
    shown = failure.without_hidden or failure.traceback
    call = read_call(row) if row.state == CeleryState.FAILED else None
    if call is not None and call.secrets is not None:  # REDACT may have changed since the run
        shown = call.secrets.mask(shown)
    elif not failure.is_searched and is_enabled():
        shown = without_messages(shown)
    text: str | HiddenValue = shown_as(shown, failure.traceback)
    return text


def shown_traceback(row: Any) -> str:
    """Return a row's traceback without what its call has hidden. Secrets are not masked yet."""
    text = read_traceback(row)
    return str(text.shown) if isinstance(text, HiddenValue) else text or ""


def error_line_of(row: Any, *, chars_max: int = LINE_CHARS_MAX) -> str:
    """Return a text such as `KeyError: 'to'`, with secrets masked, or only the error's class."""
    line = redacted_message(shown_traceback(row)).strip().partition("\n")[0]
    path, _, rest = line.partition(": ")
    message = rest if path.rpartition(".")[2] == row.error else line
    return (f"{row.error}: {message}" if message else str(row.error))[:chars_max]
