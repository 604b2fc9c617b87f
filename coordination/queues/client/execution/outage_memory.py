"""Keeps the `OutageRecord` of each waiting message until the message returns."""

from collections import OrderedDict
from dataclasses import replace
from typing import Final

from coordination import runtime
from coordination.queues.core.outage_rules import OutageRecord
from coordination.runtime import clock

RECORDS_MAX: Final = 100_000
RETENTION_S: Final = 3_600.0
"""After this time, another consumer has probably finished the message."""


class OutageMemory:
    """The records of one consumer, by message id."""

    def __init__(self) -> None:
        self._mutex = runtime.mutex()
        self._records = OrderedDict[str, tuple[float, OutageRecord]]()

    def pop(self, message_id: str) -> OutageRecord | None:
        """Remove and return the message's record, if it has one."""
        if not self._records:
            return None
        with self._mutex:
            _, record = self._records.pop(message_id, (0.0, None))
            self._prune()
        return None if record is None else replace(record, backlog=len(self._records))

    def add(self, message_id: str, record: OutageRecord) -> None:
        """Keep a record if there is room. Evicting the oldest would lose each before its use."""
        with self._mutex:
            if len(self._records) < RECORDS_MAX:
                self._records[message_id] = (clock.monotonic() + RETENTION_S, record)

    def _prune(self) -> None:
        while self._records:
            expires_at, _ = next(iter(self._records.values()))
            if expires_at > clock.monotonic():
                return
            self._records.popitem(last=False)
