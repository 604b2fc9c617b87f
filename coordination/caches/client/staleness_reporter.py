"""Reports to Redis how often this process read local copies and how stale they were.

The listener thread sends a report every few seconds if there were reads. It also compares a sample
of recently read copies with Redis, which is the only way to detect a notification that never
arrives.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable
from typing import Any, Final

from coordination.caches.client.near_cache import NearCache
from coordination.caches.core.pubsub_messages import ChangeNotification, CopyQuery
from coordination.caches.stores.redis.staleness_reports import DEADLINE_MS, ReportStore
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.runtime.process_identity import identity

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 2.0
PAUSE_FACTOR: Final = 100
"""The pause after a staleness report is at least this many times as long as the report took.

Reporting therefore takes only a small share of the listener thread's time.
"""
COMPARED_MAX: Final = 32
"""The most local copies whose versions are compared with Redis for one staleness report."""
BOUNDS_MAX: Final = 256
LAG_SAMPLE_RATE: Final = 8
"""The delivery delay is measured for one in this many change notifications, to save time."""


class StalenessReporter:
    """Sends this process's staleness statistics for one cache to Redis.

    The dict keys of a report are a stored format and must not change.
    """

    def __init__(self, near: NearCache, reports: ReportStore) -> None:
        self.was_owned: Callable[[bytes, float], bool] = lambda _key, _at: False
        """Returns whether this process owned a key of a write-migrate cache at a given time.

        The owner's local copy is always current, so its staleness bound is zero.
        """
        self._near = near
        self._reports = reports
        self._process = f"{identity()}:{secrets.token_hex(3)}"
        self._number = 0
        self._last_totals: object = None
        self._since = self._due_at = 0.0
        self._notifications = self._compared = 0
        self._lag_us = 0

    def record_notification(self, change: ChangeNotification) -> None:
        """Count a change notification. For a sample of them, also measure the delivery delay."""
        self._notifications += 1
        offset = self._near.staleness.clock_offset
        if offset is not None and self._notifications % LAG_SAMPLE_RATE == 1:
            lag_us = clock.monotonic() * 1e6 + offset.max_us - change.at_us
            self._lag_us = max(self._lag_us, round(lag_us))

    def step(self) -> None:
        """Send this process's staleness report if it is due and the statistics have changed.

        Redis errors are logged, not raised.
        """
        started_at = clock.monotonic()
        if started_at < self._due_at or self._near.staleness.clock_offset is None:
            return
        try:
            self._report(started_at)
        except CoordinationError as error:
            logger.info("Could not send a cache staleness report: %s", error)
        ended_at = clock.monotonic()
        self._due_at = ended_at + max(INTERVAL_S, (ended_at - started_at) * PAUSE_FACTOR)

    def answer_query(self, query: CopyQuery) -> None:
        """Reply to an operator's query with the version of this process's local copy of a key."""
        near, now = self._near, clock.monotonic()
        copy = near.copies.get(query.key)
        reply: dict[str, Any] = {"process": self._process, "version": None}
        if copy is not None and now < copy.expires:
            since = now if self.was_owned(query.key, now) else max(near.fresh_at, copy.since)
            reply |= {
                "version": copy.number,
                "at_us": copy.at_us,
                "bound_us": round((now - since) * 1e6),
                "reads": copy.hits,
            }
        try:
            self._reports.answer_query(query.id, reply)
        except CoordinationError as error:
            logger.info("Could not reply to a query about a cached key: %s", error)

    def _report(self, now: float) -> None:
        near, staleness = self._near, self._near.staleness
        hits, read = near.read_since(self._since)
        totals = hits, near.fetched, staleness.stale, staleness.violation_count, near.gaps
        if totals == self._last_totals:
            return
        if self._last_totals is None:
            # Reading prunes the reports of dead processes, which would pile up without an auditor.
            self._reports.read()
        self._compare([key for key, _ in read])
        bounds = (
            0.0 if self.was_owned(key, read_at) else staleness.bound_at(read_at)
            for key, read_at in _sample(read, BOUNDS_MAX)
        )
        self._number += 1
        report = {
            "number": self._number,
            "at_us": self._clock_us(now),
            "hits": hits,
            "fetched": near.fetched,
            "absent": near.absent,
            "copies": len(near.copies),
            "bytes": near.bytes,
            "gaps": near.gaps,
            "heard": self._notifications,
            "compared": self._compared,
            "stale": staleness.stale,
            "above": staleness.violation_count,
            "stale_us": staleness.max_stale_us,
            "error_us": staleness.max_stale_error_us or self._error_us,
            "bound_us": round(max((each for each in bounds if each is not None), default=0) * 1e6),
            "lag_us": self._lag_us,
            "witnesses": [each.as_json() for each in staleness.violations],
        }
        self._reports.save(self._process, report)
        self._last_totals, self._since, self._lag_us = totals, now, 0
        staleness.reset_max()

    def _compare(self, keys: list[bytes]) -> None:
        """Check a sample of recently read local copies against the current versions in Redis.

        If Redis has a newer version whose notification should have arrived by now, the local copy
        is dropped. The copy's last read is then checked against the staleness bound.
        """
        sample = _sample(keys, COMPARED_MAX)
        if not sample:
            return
        versions = self._reports.values.versions(sample, deadline_ms=DEADLINE_MS)
        offset = self._near.staleness.clock_offset
        if offset is None:
            return
        # The last probe covers all earlier writes, so their notifications should have arrived.
        covered_until_us = self._near.fresh_at * 1e6 + offset.min_us
        for key, version in zip(sample, versions, strict=True):
            if version is not None and version.at_us < covered_until_us:
                self._near.invalidate(key, version.number, version.at_us, by_comparison=True)
        self._compared += len(sample)

    def _clock_us(self, now: float) -> int:
        offset = self._near.staleness.clock_offset
        return 0 if offset is None else round(now * 1e6 + offset.max_us)

    @property
    def _error_us(self) -> int:
        offset = self._near.staleness.clock_offset
        return 0 if offset is None else offset.error_us


def _sample(items: list[Any], limit: int) -> list[Any]:
    """Return at most `limit` evenly spaced items."""
    return items[:: -(-len(items) // limit)] if len(items) > limit else items
