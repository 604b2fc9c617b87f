"""Follows the messages that a consumer cannot start, for its log and for health."""

import logging
import math
import threading
from collections.abc import Sequence
from typing import Final

from django.utils.module_loading import import_string

from coordination import runtime
from coordination.queues.client.delivery import Delivery
from coordination.queues.client.queue_handle import QueueHandle
from coordination.queues.core import stall_rules
from coordination.queues.core.events import queue_key
from coordination.queues.core.stall_rules import ReleaseStreak
from coordination.queues.core.types import SettleAction, Settlement
from coordination.runtime import clock

logger = logging.getLogger(__name__)

WARN_EVERY_S: Final = 60.0
_REPORTER: Final = "coordination.workers.stall_reports.report_while_stalled"
"""Named by its path, because heartbeats are in a layer above queues."""


class StallTracker:
    """Counts only releases that carry an error, and so none of prefetching or a shutdown."""

    def __init__(self, queue: QueueHandle, stop: threading.Event) -> None:
        self._queue = queue
        self._stop = stop
        self._mutex = runtime.mutex()
        self._streak: ReleaseStreak | None = None
        self._stall_error = ""
        self._warned_at = -math.inf
        # Unless the consumer's threads are daemons, the exit waits until the report is withdrawn.
        self._reporter = runtime.BackgroundThread(
            "concord-stall-report", self._report, is_optional=True, daemon=None
        )

    def record(self, deliveries: Sequence[Delivery], outcomes: Sequence[Settlement]) -> None:
        """Take note of how the handler's calls for these messages have ended."""
        if self._streak is None and not any(outcome.error for outcome in outcomes):
            return
        with self._mutex:
            attempted = []
            for delivery, outcome in zip(deliveries, outcomes, strict=True):
                if outcome.action is not SettleAction.RELEASE:
                    attempted.append(delivery.id)
                elif outcome.error:
                    self._record_release(delivery, outcome.error)
            if attempted and self._streak is not None:
                now = clock.monotonic()
                self._streak = stall_rules.after_attempts(self._streak, attempted, now=now)

    def _record_release(self, delivery: Delivery, error: str) -> None:
        now = clock.monotonic()
        reserved_at = delivery._reserved_at
        self._streak = stall_rules.after_release(
            self._streak, delivery.id, error, reserved_at=reserved_at, now=now
        )
        if now >= self._warned_at + WARN_EVERY_S:
            self._warned_at = now
            logger.warning("%r cannot start, and will be retried. %s", delivery, error)
        if self._streak.is_stall(now):
            self._stall_error = error
            self._reporter.start()

    def _report(self) -> None:
        error = self._stall_error
        name = self._queue.name
        logger.error("Queue %s is stalled, because its messages cannot start. %s", name, error)
        key = queue_key(self._queue.store.alias, name)
        import_string(_REPORTER)(key, lambda: self._streak, self._stop)
