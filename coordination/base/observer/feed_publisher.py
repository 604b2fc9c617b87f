"""Copies events from the database to the feed, the Redis stream that the dashboard reads.

It appends each new batch, adds events that the stream is missing, and restarts a lost stream.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter
from typing import Any

from coordination.base.observer.event_log import EventLog, FeedPosition
from coordination.base.observer.feed import (
    APPEND_MESSAGES_MAX,
    AppendStatus,
    Feed,
    FeedUnavailable,
    encode,
)
from coordination.base.observer.projections import ProjectionDispatcher
from coordination.base.observer.storage.reading import BATCHED, read_events
from coordination.connections.django_db.database import ConnectionLost
from coordination.kernel.events import StoreEvent
from coordination.runtime.retry import RetryBackoff

logger = logging.getLogger(__name__)

REPAIR_EVENTS_MAX = 50_000
"""If the feed is missing more events than this, it is restarted instead of being backfilled."""
REPAIR_PAGE_EVENTS = 5_000
TAIL_EVENTS = 1_000
"""The number of past events that are copied into a restarted feed."""
UNCOALESCED_MAX = 100
"""The most lock, counter or queue events of one batch that the feed shows one by one."""

FeedChange = tuple[StoreEvent, dict[str, Any] | None]
"""An event, and its object's record after that event or a later one."""


def is_crowded(events: Sequence[StoreEvent]) -> bool:
    """Return whether there are too many `events` to publish each one on the dashboard's feed.

    All `events` must have the same object type.
    """
    return len(events) > UNCOALESCED_MAX and events[0].object in BATCHED


def coalesce(events: Sequence[StoreEvent]) -> list[StoreEvent]:
    """Return only the last event of each lock, counter or queue, in feed order.

    All `events` must have the same object type.
    """
    if events[0].object == "queue":  # The last word of the name identifies the event.
        last = {event.name.rpartition(" ")[0]: event for event in events}
    else:
        last = {event.name: event for event in events}
    return sorted(last.values(), key=attrgetter("seq"))


class FeedPublisher:
    """Appends the events that one observer has processed to the feed's Redis stream.

    If Redis fails, the observer still updates the read models in the database.
    """

    def __init__(self, feed: Feed, event_log: EventLog, projections: ProjectionDispatcher) -> None:
        self._feed, self._event_log, self._projections = feed, event_log, projections
        # After a failure, Redis or the database may have lost data, so compare them before
        # appending.
        self._in_sync = False
        self._trusted_seq = 0
        """The last position of the stream that this publisher has written or compared."""
        self._backoff = RetryBackoff()
        self._found: object = None

    def is_unchanged(self) -> bool:
        """Return whether the stream is in sync, and still ends as it did before the last repair."""
        try:
            return self._in_sync and self._feed.newest() == self._found
        except FeedUnavailable as error:
            self._on_unavailable(error)
            return False

    def mark_out_of_sync(self) -> None:
        """Make the next `publish` compare the Redis feed with the database's events and
        repair it.
        """
        self._in_sync = False

    def publish(self, changes: Sequence[FeedChange], *, after: int, epoch: str) -> None:
        """Append a batch of events to the Redis feed, after the observer has committed the batch.

        `after` is where the feed ended before the batch. If the Redis stream is out of sync with
        the database, it is repaired instead. Nothing is sent during the backoff after a Redis
        failure.
        """
        if self._backoff.is_active:
            return
        try:
            appended = self._in_sync and self._append(changes, after, tail=after, epoch=epoch)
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
        epoch, newest = self._found = self._feed.newest()
        position = self._event_log.position()
        is_intact = newest is None or (
            0 <= position.seq - newest["seq"] <= REPAIR_EVENTS_MAX
            and self._matches_event_log(newest)
        )
        if epoch != position.epoch or not is_intact:
            position, newest = self._event_log.renew_epoch(position.epoch), None
            logger.info(
                "restarting the feed (the dashboard's Redis stream of events) at seq %d with the "
                "new epoch %s",
                position.seq,
                position.epoch,
            )
            self._feed.restart(position.epoch)
        self._fill(position, 0 if newest is None else newest["seq"])

    def _matches_event_log(self, newest: dict[str, Any]) -> bool:
        """Return whether `newest`, the Redis feed's last entry, matches the database's event.

        The two are matched by sequence number. They can differ after the database is restored from
        a backup, because the numbers are then assigned again to other events. An event that has
        been pruned counts as a match.
        """
        seq = newest["seq"]
        if self._in_sync and seq == self._trusted_seq:
            return True
        self._trusted_seq = seq
        events = read_events(self._event_log.using, seq - 1, seq)
        return all((e.name, e.version) == (newest["name"], newest["version"]) for e in events)

    def _fill(self, position: FeedPosition, tail: int) -> None:
        """Copy the events that the Redis feed is missing from the database, up to `position`.

        `tail` is the sequence number of the feed's last entry, or 0 if the feed is empty. An empty
        feed gets only the last `TAIL_EVENTS` events. Each event is sent with the current record of
        the object that it affects, such as a lock.
        """
        using = self._event_log.using
        after = tail or max(0, position.seq - TAIL_EVENTS)
        for start in range(after, position.seq, REPAIR_PAGE_EVENTS):
            page = read_events(using, start, min(position.seq, start + REPAIR_PAGE_EVENTS))
            events: list[StoreEvent] = []
            for _, same_type in groupby(page, key=attrgetter("object")):
                group = list(same_type)
                events += coalesce(group) if is_crowded(group) else group
            if not events:
                continue
            batch = self._projections.batch(self._projections.load(using, events))
            changes = [(event, batch.row(event)) for event in events]
            if not self._append(changes, after, tail=tail, epoch=position.epoch):
                return  # Another observer is repairing the feed. The next repair checks again.
            after = tail = events[-1].seq

    def _append(self, changes: Sequence[FeedChange], after: int, *, tail: int, epoch: str) -> bool:
        """Append `changes` to the Redis feed, and return whether the feed accepted them all.

        Each entry names the previous entry's sequence number, so that readers can detect a gap. The
        first new entry names `after`.

        The feed rejects the changes if it was restarted (its id is not `epoch`), or lacks earlier
        entries (it ends before the sequence number `tail`). `tail` equals `after`, except that it
        is 0 when an empty feed is being refilled.
        """
        for start in range(0, len(changes), APPEND_MESSAGES_MAX):
            entries = []
            for event, row in changes[start : start + APPEND_MESSAGES_MAX]:
                entries.append(encode(event, after=after, epoch=epoch, row=row))
                after = event.seq
            if self._feed.append(entries, tail=tail, epoch=epoch) is not AppendStatus.OK:
                return False
            tail = self._trusted_seq = after
        return True

    def _on_unavailable(self, error: FeedUnavailable) -> None:
        self._in_sync = False
        self._backoff.begin()
        logger.warning(
            "the feed is unavailable, so new events are not published to the dashboard's Redis "
            "stream; the monitoring tables (read models) are still being updated: %s",
            error,
        )
