"""Samples the stored values for encryption keys that the settings do not list."""

import logging
import math
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from django.db import connections

from coordination import conf
from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.health.causes import Cause
from coordination.health.findings import RawProblem
from coordination.health.probes import value_locations
from coordination.health.probes.inspections import Inspection
from coordination.health.rules.key_problems import missing_key
from coordination.runtime import clock, deadlines
from coordination.security.reencryption import ValueLocation

logger = logging.getLogger(__name__)

FIRST_ROUND_BATCHES, ROUND_BATCHES = 100, 10
"""The most batches per location in one round. Keys change only when a process starts."""
ROUND_EVERY_S: Final = 60.0
KEYLESS_FIRST_AFTER_S: Final = 10.0
"""A project without keys gets a single round, because it may have had some."""
KEYLESS_PROMPT_BATCHES: Final = 2
KEYLESS_PAUSE_S: Final = 15.0
"""After the prompt batches of each location, that round reads one batch per pause."""
RUN_S, REQUESTED_RUN_S, BATCH_S = 0.25, 3.0, 2.0


@dataclass(slots=True)
class _Scan:
    location: ValueLocation
    cursor: str | None = None
    batches_left: int = 0
    missing: frozenset[str] = frozenset()
    """The ids of the missing keys, or "" for values that their listed key does not decrypt."""

    def advance(self) -> None:
        """Read the next batch. The cursor stays at a batch with unreadable values."""
        with statement_deadlines():
            batch = self.location.scan(self.cursor, False)
        used = {key for key, count in batch.by_key.items() if key and count}
        missing = used - conf.current().encryption.keys.keys()
        self.missing = frozenset(missing or ({""} if used and batch.unreadable else ()))
        if not self.missing:
            self.cursor = batch.cursor
        self.batches_left = 0 if self.missing or batch.cursor is None else self.batches_left - 1


class KeyInspection(Inspection):
    """Runs the scans of `concord reencrypt --dry-run` in rounds, a little at a time."""

    causes = frozenset({Cause.KEY_MISSING})

    def __init__(self) -> None:
        has_keys = bool(conf.current().encryption.keys)
        super().__init__(first_after_s=0.0 if has_keys else KEYLESS_FIRST_AFTER_S)
        self._has_keys = has_keys
        self._scans: list[_Scan] = []
        self._pending: deque[_Scan] = deque()
        self._run_s = RUN_S

    def expire(self) -> None:
        """Make the next poll run the inspection, for long enough to finish a usual round."""
        super().expire()
        self._run_s = REQUESTED_RUN_S

    def _find(self) -> Iterator[RawProblem]:
        if not self._pending:
            self._begin_round()
        is_requested = self._run_s > RUN_S
        until = clock.monotonic() + self._run_s
        self._run_s = RUN_S
        while self._pending and clock.monotonic() < until:
            scan = self._pending.popleft()
            try:
                deadlines.run(scan.advance, until=clock.monotonic() + BATCH_S)
            except Exception:  # other checks report servers, tables and grants
                logger.debug("Could not sample %s.", scan.location.name, exc_info=True)
            else:
                if scan.batches_left:
                    self._pending.append(scan)
            if self._is_unhurried() and not is_requested:
                break
        connections.close_all()
        for key in sorted({key for scan in self._scans for key in scan.missing}):
            places = [scan.location.name for scan in self._scans if key in scan.missing]
            yield missing_key("encryption", key, places=places)

    def _begin_round(self) -> None:
        batches = ROUND_BATCHES if self._scans else FIRST_ROUND_BATCHES
        if not self._scans:
            locations = value_locations.list_locations()
            self._scans = [_Scan(location) for location in locations if location.is_sampled]
        for scan in self._scans:
            scan.batches_left = batches
        self._pending.extend(self._scans)

    def _is_unhurried(self) -> bool:
        """Return whether nothing so far suggests that the project has ever had a key."""
        if self._has_keys or any(scan.missing for scan in self._scans):
            return False
        left_max = FIRST_ROUND_BATCHES - KEYLESS_PROMPT_BATCHES
        return all(scan.batches_left <= left_max for scan in self._pending)

    def _pause_s(self) -> float:
        if self._pending:
            return KEYLESS_PAUSE_S if self._is_unhurried() else self.every_s
        if self.findings:
            return ROUND_EVERY_S / 4
        return ROUND_EVERY_S if self._has_keys else math.inf
