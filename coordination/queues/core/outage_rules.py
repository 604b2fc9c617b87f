"""Decides whether a handler's database error uses an attempt.

The same error can be an outage or the handler's own mistake, such as a write to a replica. A
message therefore waits without limit only while a probe confirms the outage.
"""

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from coordination.queues.core.types import POSTPONE_MS

DELAY_MS_MAX: Final = 30_000


class OutageEvidence(Enum):
    """What a probe has found, after an error that looks like an outage."""

    CONFIRMED = auto()
    GONE = auto()
    """The databases work. Either the outage was short, or the error is the handler's own."""
    UNTESTABLE = auto()
    """Only the handler's own call shows the outage, as with a nearly full disk."""


FREE_RETRIES: Final = {OutageEvidence.GONE: 3, OutageEvidence.UNTESTABLE: 120}
"""How often a message is retried without a confirmed outage. The second is about an hour."""
FREE_OUTAGES: Final = 5
"""A message that meets more separate outages may cause them, as by exhausting a server's memory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OutageRecord:
    """What a consumer remembers about a message whose handler has met an outage."""

    error: str = ""
    database: str | None = None
    """The database that must work again before the handler is called."""
    free_retries: int = 0
    confirmed_outages: int = 0

    @property
    def delay_ms(self) -> int:
        """The time until the next delivery."""
        doublings = 0 if self.database else max(0, self.free_retries - 1)
        return min(POSTPONE_MS << doublings, DELAY_MS_MAX)


def after_outage(
    record: OutageRecord, evidence: OutageEvidence, *, error: str, database: str | None
) -> OutageRecord | None:
    """Return the message's new record, or None if this error uses an attempt."""
    if evidence is OutageEvidence.CONFIRMED:
        outages = record.confirmed_outages + 1
        if outages > FREE_OUTAGES:
            return None
        return replace(record, error=error, database=database, confirmed_outages=outages)
    if record.free_retries >= FREE_RETRIES[evidence]:
        return None
    return replace(record, error=error, database=None, free_retries=record.free_retries + 1)
