"""Remembers which of a consumer's messages must wait for the end of an outage."""

from collections import OrderedDict
from dataclasses import replace
from typing import Final

from coordination import runtime
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.handlers import Handler
from coordination.queues.core.outage_rules import OutageRecord, held_back
from coordination.queues.core.types import SettleAction, Settlement
from coordination.runtime import clock

RECORDS_MAX: Final = 100_000
RETENTION_S: Final = 3_600.0
"""After this time, another consumer has probably finished the message."""
_RETURNING: Final = (SettleAction.RELEASE, SettleAction.RETRY)


class OutageMemory:
    """Keeps the `OutageRecord` of each waiting message, and of each function that is held back."""

    def __init__(self) -> None:
        self._mutex = runtime.mutex()
        self._records = OrderedDict[str, tuple[float, OutageRecord]]()
        self._holds: dict[str, OutageRecord] = {}
        """The outage in which a message has failed for good, by the label of its function."""

    def recall(self, attempt: HandlerAttempt, handler: Handler) -> None:
        """Tell an attempt that is about to start which outage it must wait for, if any."""
        attempt.outage = self._pop(attempt.delivery.id)
        if self._holds and (hold := self._holds.get(handler.label(attempt.delivery))):
            attempt.hold = hold
            attempt.outage = held_back(attempt.outage, hold, backlog=len(self._records))

    def remember(
        self, attempt: HandlerAttempt, handler: Handler, outcome: Settlement | None
    ) -> None:
        """Keep what an attempt that has ended has found out about an outage."""
        outage = attempt.outage
        if outage is None:
            return
        label = handler.label(attempt.delivery)
        with self._mutex:
            if outage.holds_back_others:
                self._holds[label] = outage
                return
            # A long attempt must not end the hold of an outage that began after its probe.
            if outage.server is None and self._holds.get(label) is attempt.hold:
                self._holds.pop(label, None)
            is_returning = outcome is not None and outcome.action in _RETURNING
            # Evicting the oldest record would lose each before its use.
            if is_returning and len(self._records) < RECORDS_MAX:
                self._records[attempt.delivery.id] = (clock.monotonic() + RETENTION_S, outage)

    def _pop(self, message_id: str) -> OutageRecord | None:
        if not self._records:
            return None
        with self._mutex:
            _, record = self._records.pop(message_id, (0.0, None))
            self._prune()
        return None if record is None else replace(record, backlog=len(self._records))

    def _prune(self) -> None:
        while self._records:
            expires_at, _ = next(iter(self._records.values()))
            if expires_at > clock.monotonic():
                return
            self._records.popitem(last=False)
