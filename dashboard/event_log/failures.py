"""The failures of the project's code, as `_failures.html` shows them."""

from __future__ import annotations

from dataclasses import dataclass

from coordination.security import failures
from coordination.security.redaction import redact_text
from coordination.security.tracebacks import redact_traceback

from ..database import QueryTimeoutError, query_timeout
from ..format.timestamps import epoch_ms


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureRow:
    """One exception, with its secrets masked."""

    error: str
    traceback: str
    attempt: int
    worker: str
    step: str = ""
    part: str = ""
    at_ms: int | None = None


def recent_failures(object_type: str, name: str, part: str | None = None) -> list[FailureRow]:
    """Return the latest failures of an object, newest first, or none if the query times out."""
    try:
        with query_timeout():
            rows = failures.recent(object_type, name, part)
    except QueryTimeoutError:
        return []
    return [
        FailureRow(
            error=redact_text(row.texts["error"]),
            traceback=redact_traceback(row.texts["traceback"]),
            attempt=row.attempt,
            worker=row.worker,
            step=row.step,
            part=row.part,
            at_ms=epoch_ms(row.at),
        )
        for row in rows
    ]
