"""Copies events from the database to the feed, the Redis stream that the dashboard reads.

It appends each new batch, adds events that the stream is missing, and restarts a lost stream.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from coordination.connections.django_db.database import ConnectionLost
from coordination.kernel.events import StoreEvent
from coordination.observing.event_log import EventLog, FeedPosition
from coordination.observing.feed import (
    APPEND_MESSAGES_MAX,
    AppendStatus,
    Feed,
    FeedEntry,
    FeedUnavailable,
    encode,
)
from coordination.observing.projections import ProjectionDispatcher
from coordination.runtime.retry import RetryBackoff

logger = logging.getLogger(__name__)

REPAIR_EVENTS_MAX = 5_000
"""If the feed is missing more events than this, it is restarted instead of being backfilled."""
TAIL_EVENTS = 1_000
"""The number of past events that are copied into a restarted feed."""

FeedChange = tuple[StoreEvent, dict[str, Any] | None]
"""An event, and its object's record after the event."""


class FeedPublisher:
    """Appends the events that one observer has processed to the feed's Redis stream.

    If Redis fails, the observer still updates the read models in the database.
    """

    def __init__(self, feed: Feed, event_log: EventLog, projections: ProjectionDispatcher) -> None:
        self._feed, self._event_log, self._projections = feed, event_log, projections
        # After a failure, Redis or the database may have lost data, so compare them before
        # appending.
        self._in_sync = False
        self._backoff = RetryBackoff()

    def mark_out_of_sync(self) -> None:
        """Make the next `publish` compare the Redis feed with the database's events and
        repair it.
        """
        self._in_sync = False

    def publish(self, position: FeedPosition, batch: Sequence[FeedChange]) -> None:
        """Append a batch of events to the Redis feed, after the observer has committed the batch.

        `position` is where the feed ended before the batch. If the Redis stream is out of sync with
        the database, it is repaired instead. Nothing is sent during the backoff after a Redis
        failure.
        """
        if self._backoff.is_active:
            return
        if not self._in_sync:
            self.repair()
            return
        messages = [encode(event.seq, event, epoch=position.epoch, row=row) for event, row in batch]
        try:
            appended = all(
                self._feed.append(chunk, epoch=position.epoch)[0] is AppendStatus.OK
                for chunk in _chunks(messages)
            )
        except FeedUnavailable as error:
            self._on_unavailable(error)
        else:
            if not appended:
                self.repair()

    def repair(self) -> None:
        """Append the events that the feed is missing, or restart the feed if it was lost.

        Raises the errors of `database.run`.
        """
        if self._backoff.is_active:
            return
        try:
            self._repair()
        except ConnectionLost:
            self._in_sync = False
            raise
        except FeedUnavailable as error:
            self._on_unavailable(error)
        else:
            self._in_sync = True
            self._backoff.reset()

    def _repair(self) -> None:
        # Read the feed first. It can then be ahead of the cursor only if the database lost history.
        epoch, newest = self._feed.newest()
        last = 0 if newest is None else newest["seq"]
        position = self._event_log.position()
        repairable = 0 <= position.seq - last <= REPAIR_EVENTS_MAX
        if epoch == position.epoch and repairable and self._matches_event_log(newest):
            if last < position.seq:
                logger.info(
                    "appending %d events that were missing from the feed, up to seq %d",
                    position.seq - last,
                    position.seq,
                )
            self._fill(position, last)
            return
        position = self._event_log.renew_epoch(position.epoch)
        logger.info(
            "restarting the feed (the dashboard's Redis stream of events) at seq %d with the new "
            "epoch %s",
            position.seq,
            position.epoch,
        )
        self._feed.append((), epoch=position.epoch, fresh=True)
        self._fill(position, max(0, position.seq - TAIL_EVENTS), fresh=True)

    def _matches_event_log(self, newest: dict[str, Any] | None) -> bool:
        """Return whether `newest`, the Redis feed's last entry, matches the database's event.

        The two are matched by sequence number. They can differ after the database is restored from
        a backup, because the numbers are then assigned again to other events.
        """
        if newest is None:
            return True
        events = self._event_log.between(newest["seq"] - 1, newest["seq"], limit=1)
        return [(newest["name"], newest["version"])] == [
            (item.event.name, item.event.version) for item in events
        ]

    def _fill(self, position: FeedPosition, last: int, *, fresh: bool = False) -> None:
        """Copy events from the database to the Redis feed, each with its object's current record.

        This covers the feed positions after `last`, up to `position`. With `fresh`, the Redis
        stream is restarted first.
        """
        while last < position.seq:
            events = self._event_log.between(last, position.seq, limit=APPEND_MESSAGES_MAX)
            records = self._projections.load(self._event_log.using, [item.event for item in events])
            current = self._projections.batch(records)
            messages = [
                encode(item.seq, item.event, epoch=position.epoch, row=current.row(item.event))
                for item in events
            ]
            status, _last = self._feed.append(messages, epoch=position.epoch, fresh=fresh)
            if status is not AppendStatus.OK:
                return  # Another observer is repairing the feed. The next repair checks again.
            last, fresh = events[-1].seq, False

    def _on_unavailable(self, error: FeedUnavailable) -> None:
        self._in_sync = False
        self._backoff.begin()
        logger.warning(
            "the feed is unavailable, so new events are not published to the dashboard's Redis "
            "stream; the monitoring tables (read models) are still being updated: %s",
            error,
        )


def _chunks(messages: Sequence[FeedEntry]) -> list[Sequence[FeedEntry]]:
    starts = range(0, len(messages), APPEND_MESSAGES_MAX)
    return [messages[start : start + APPEND_MESSAGES_MAX] for start in starts]
