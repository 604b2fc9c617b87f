"""Follows the messages that a consumer cannot start or postpones, for its log and for health."""

import logging
import math
import threading
from collections import OrderedDict
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from coordination import runtime
from coordination.exceptions import HandlerTimeout
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.delivery import Delivery
from coordination.queues.client.handlers import Handler
from coordination.queues.client.queue_handle import QueueHandle
from coordination.queues.core import stall_rules
from coordination.queues.core.events import queue_key
from coordination.queues.core.postponement_rules import PostponedMessage
from coordination.queues.core.stall_rules import QueueStall, ReleaseStreak
from coordination.queues.core.types import SettleAction, Settlement
from coordination.runtime import clock, upcalls

logger = logging.getLogger(__name__)

WARN_EVERY_S: Final = 60.0
POSTPONED_MAX: Final = 10_000


class OverrunningThread(NamedTuple):
    """A thread whose attempt has timed out."""

    thread: threading.Thread
    task: str
    timed_out_at: float


class StallTracker:
    """A release with an error counts towards a stall. One with only a delay is a `Postpone`."""

    def __init__(self, queue: QueueHandle, handler: Handler, stop: threading.Event) -> None:
        self._queue = queue
        self._handler = handler
        self._stop = stop
        self._mutex = runtime.mutex()
        self._streak: ReleaseStreak | None = None
        self._stalled_task = ""
        self._overrunning: Sequence[OverrunningThread] = ()
        self._logged_streak = -math.inf
        """The start of the last streak that was logged as a stall."""
        self._postponed = OrderedDict[str, PostponedMessage]()
        self._warned_at = -math.inf
        # Unless the consumer's threads are daemons, the exit waits until the report is withdrawn.
        self._reporter = runtime.BackgroundThread(
            "concord-stall-report", self._report, is_optional=True, daemon=None
        )

    def record(self, attempts: Sequence[HandlerAttempt], outcomes: Sequence[Settlement]) -> None:
        """Take note of how the handler's calls for these messages have ended."""
        is_tracking = self._streak is not None or self._postponed
        if not is_tracking and not any(outcome.delay_ms for outcome in outcomes):
            return
        with self._mutex:
            attempted = []
            for attempt, outcome in zip(attempts, outcomes, strict=True):
                delivery = attempt.delivery
                if outcome.action is not SettleAction.RELEASE:
                    attempted.append(delivery.id)
                    self._postponed.pop(delivery.id, None)
                elif outcome.error:
                    self._record_release(attempt, outcome.error, outcome.delay_ms)
                elif outcome.delay_ms:
                    attempted.append(delivery.id)
                    self._record_postponement(delivery, outcome.delay_ms)
            if attempted and self._streak is not None:
                now = clock.monotonic()
                self._streak = stall_rules.after_attempts(self._streak, attempted, now=now)

    def record_overruns(self, oldest_first: Sequence[OverrunningThread]) -> None:
        """Report those of the threads that still run well after their timeout, and no others."""
        before = clock.monotonic() - stall_rules.OVERRUN_S
        self._overrunning = [
            stuck
            for stuck in oldest_first
            if stuck.timed_out_at <= before and stuck.thread.is_alive()
        ]
        if self._overrunning:
            self._reporter.start()

    def _record_release(self, attempt: HandlerAttempt, error: str, delay_ms: int) -> None:
        now = clock.monotonic()
        self._streak = stall_rules.after_release(
            self._streak,
            attempt.delivery.id,
            error,
            reserved_at=attempt.reserved_at,
            now=now,
            delay_s=delay_ms / 1000,
        )
        if self._streak.last_at == now:
            self._stalled_task = self._handler.label(attempt.delivery)
        if now >= self._warned_at + WARN_EVERY_S:
            self._warned_at = now
            logger.warning("%r cannot start, and will be retried. %s", attempt.delivery, error)
        is_stalled = self._streak.is_stall(now)
        if is_stalled and self._streak.started_at != self._logged_streak:
            self._logged_streak = self._streak.started_at
            name = self._queue.name
            logger.error("Queue %s is stalled, because its messages cannot start. %s", name, error)
        if is_stalled:
            self._reporter.start()

    def _record_postponement(self, delivery: Delivery, delay_ms: int) -> None:
        now = clock.monotonic()
        record = self._postponed.pop(delivery.id, None)
        if len(self._postponed) >= POSTPONED_MAX:
            # Evicting a recent record would let no message of a large backlog grow old.
            if next(iter(self._postponed.values())).is_recent(now):
                return
            self._postponed.popitem(last=False)
        if record is None:
            label = f"{self._handler.label(delivery)} {delivery.id}".strip()
            record = PostponedMessage(label=label, first_at=now)
        age_s = clock.time_ms() / 1000 - delivery.published_at.timestamp()
        record = record.again(delay_s=delay_ms / 1000, age_s=age_s, now=now)
        self._postponed[delivery.id] = record
        if record.is_long(now):
            self._reporter.start()

    def _report(self) -> None:
        key = queue_key(self._queue.store.alias, self._queue.name)
        upcalls.report_stalls(key, partial(self._read_stalls, key), self._stop)

    def _read_stalls(self, key: str) -> list[QueueStall]:
        """Return what health must know about the queue, the worst first."""
        now = clock.monotonic()
        with self._mutex:
            streak = self._streak
            postponed = list(self._postponed.values())
        stalls = []
        if streak is not None and streak.is_stall(now):
            lasted_ms = round((now - streak.started_at) * 1000)
            stalls.append(
                QueueStall(queue=key, error=streak.error, ms=lasted_ms, task=self._stalled_task)
            )
        if overrunning := self._overrunning:
            stalls.append(
                QueueStall(
                    queue=key,
                    error=HandlerTimeout.__name__,
                    ms=round((now - overrunning[0].timed_out_at) * 1000),
                    task=overrunning[0].task,
                    overrunning=len(overrunning),
                )
            )
        if long := [record for record in postponed if record.is_long(now)]:
            worst = max(long, key=lambda record: (record.is_stuck(now), -record.first_at))
            stalls.append(
                QueueStall(
                    queue=key,
                    error="",
                    ms=round((now - worst.first_at) * 1000),
                    postponed=worst.label,
                    is_notice=not worst.is_stuck(now),
                )
            )
        return stalls
