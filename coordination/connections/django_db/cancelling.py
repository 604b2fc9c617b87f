"""Cancels one of the project's statements while its thread waits for the reply."""

import weakref
from contextlib import suppress
from typing import Any

import psycopg

from coordination.connections.django_db.durability import StandbyWarning
from coordination.connections.django_db.errors import DatabaseOutcomeUnknown
from coordination.runtime import clock

CANCEL_S = 1.0


class CancelRequest:
    """A request to cancel a statement, which may come too late to have an effect."""

    def __init__(self, raw: Any, error: Exception | None) -> None:
        """Send the request. `error` is to replace the server's, which gives no reason."""
        self.error = error
        self._warning = StandbyWarning()
        raw.add_notice_handler(self._warning)
        weakref.finalize(self, raw.remove_notice_handler, self._warning)
        with suppress(psycopg.Error):
            raw.cancel_safe(timeout=CANCEL_S)
        self._sent_at = clock.monotonic()

    @property
    def age_s(self) -> float:
        """Return the seconds since the request."""
        return clock.monotonic() - self._sent_at

    def require_replicated(self, using: str) -> None:
        """Raise OutcomeUnknown if the request cut short a wait for a synchronous standby."""
        if self._warning.was_sent:
            raise DatabaseOutcomeUnknown(
                f"A statement has committed in database {using!r}, but no synchronous standby has "
                "confirmed it, so a failover could lose it. Check the standbys.",
                store=using,
            )


def waited_for_row(error: BaseException) -> bool:
    """Return whether the cancelled statement was waiting for the lock of a row."""
    diagnostics = getattr(error.__cause__, "diag", None)
    return "tuple" in (getattr(diagnostics, "context", None) or "")
