"""The hub that reads the event feed once per web process and shares it among all WebSockets.

The cost grows with the number of events and of distinct filters, not with the number of viewers.
The first socket starts the hub and the last one stops it. Events missing from the Redis stream are
read from the event log. If the stream was lost (its epoch changed) or too many events are missing,
every socket is resynchronized from the database. While Redis is unavailable, the hub polls the
event log.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Protocol
from weakref import WeakKeyDictionary

from coordination.base.observer.idle import viewers
from coordination.connections.django_db.errors import UNREACHABLE, StatementError
from coordination.connections.shared_connections import close_idle
from coordination.exceptions import CoordinationError
from coordination.runtime.clock import monotonic

from ..database import records_alias
from ..event_log.queries import ObserverPosition
from ..format.timestamps import now_ms
from ..limits import (
    BUSY_POLL_S,
    CATCH_UP_EVENTS,
    HEALTH_POLL_S,
    LAG_MAX_S,
    RECORDS_POLL_S,
    SESSION_CHECK_S,
    STREAM_BLOCK_S,
)
from ..overview.navigation import navigation_counts
from . import stream_reader
from .items import FeedItem
from .polled_stats import PolledValue
from .polled_status import PolledStatus
from .session_checks import SessionChecker
from .thread_pool import run_query
from .view_registry import ViewRegistry
from .wakeups import wait_for_wakeup

logger = logging.getLogger(__name__)


class HubSubscriber(Protocol):
    """The interface through which `FeedHub` notifies, resynchronizes and closes one WebSocket."""

    session_key: str
    user_key: str
    dirty: asyncio.Event

    def resync_all(self, reason: str) -> None:
        """Send a new snapshot of every topic."""

    def close_with(self, code: int) -> None:
        """Close the socket with `code`."""


class FeedHub:
    """Reads the event feed and holds the live page data for all WebSockets of one event loop."""

    def __init__(self) -> None:
        self.seq = 0
        self.epoch = ""
        self.lag_ms: int | None = None
        self.status = PolledStatus()
        self._ready = asyncio.Event()
        self.registry = ViewRegistry(self.status, self._ready, self._wake)
        self._navigation = PolledValue("navigation", navigation_counts)
        self.subscribers: set[HubSubscriber] = set()
        self._stream = stream_reader.FeedStream()
        self._tasks: list[asyncio.Task[None]] = []
        self._is_idle = True
        """Whether the last poll of the records found no new event."""
        self._poll_requested = asyncio.Event()
        self._log_changed = asyncio.Event()
        self._target: ObserverPosition | None = None
        """The observer's position at `_target_at`, unless the hub has reached it since."""
        self._target_at = 0.0

    @property
    def ready(self) -> bool:
        """Whether the hub has read the feed's position from the database."""
        return self._ready.is_set()

    @property
    def is_lagging(self) -> bool:
        """Whether an event that the observer recorded over `LAG_MAX_S` ago has not arrived."""
        return self._target is not None and monotonic() - self._target_at > LAG_MAX_S

    @property
    def navigation_counts(self) -> dict[str, int] | None:
        """The menu's counts: None before the first read, and empty while they cannot be read."""
        return {} if self._navigation.is_failing else self._navigation.value

    # Lifecycle

    def start(self) -> None:
        """Start the hub's background tasks."""
        self.registry.acquire(self._navigation)
        loops: dict[str, Callable[[], Awaitable[None]]] = {
            "feed-reader": self._read,
            "feed-records": self._poll_records,
            "feed-health": self._poll_health,
            "feed-viewers": _announce_viewers,
            "feed-sessions": self._check_sessions,
        }
        self._tasks = [
            asyncio.create_task(_run_forever(name, run), name=name) for name, run in loops.items()
        ]

    async def stop(self) -> None:
        """Cancel the background tasks and close the connections."""
        self.registry.release(self._navigation)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._stream.aclose()
        close_idle()

    # Reading the feed

    async def _read(self) -> None:
        """Keep reading new events from the feed's Redis stream.

        While the stream is unavailable, poll the event log in the database instead.
        """
        if not self._ready.is_set():
            await self._resync("")
        while True:
            try:
                if not self._stream.exists:
                    await self._follow_event_log()
                    continue
                items = await self._stream.read(self.seq)
            except CoordinationError as error:
                logger.warning(
                    "The feed stream is unavailable; polling the event log instead: %s", error
                )
                await self._follow_event_log()
                continue
            if items:
                await self._process(items)
            elif self._may_have_missed_events():
                await self._poll_event_log()

    def _may_have_missed_events(self) -> bool:
        position = self.status.records.position if self.status.records else None
        return position is None or (position.seq, position.epoch) != (self.seq, self.epoch)

    async def _follow_event_log(self) -> None:
        """Wait briefly for new events in the event log, and read them as long as more arrive."""
        if not await wait_for_wakeup(self._log_changed, RECORDS_POLL_S):
            return
        if not self.registry.needs_events:
            await self._poll_event_log()
            return
        pause_s, retry_stream_at = BUSY_POLL_S, monotonic() + STREAM_BLOCK_S
        while pause_s < RECORDS_POLL_S and not (
            self._stream.exists and monotonic() > retry_stream_at
        ):
            seq = self.seq
            await self._poll_event_log()
            pause_s = BUSY_POLL_S if self.seq != seq else pause_s * 2
            await wait_for_wakeup(self._log_changed, pause_s)

    async def _poll_event_log(self) -> None:
        """Poll the database's event log once, which also finds events missing from Redis."""
        position = await stream_reader.position()
        if position.epoch != self.epoch or position.seq < self.seq:
            await self._resync("epoch")
        elif not self.registry.needs_events:
            self._advance(position.seq)
        elif position.seq > self.seq:
            await self._catch_up()

    async def _process(self, items: Sequence[FeedItem]) -> None:
        new_items = [item for item in items if item.event.seq > self.seq]
        if self._has_other_epoch(new_items):
            await self._poll_event_log()
            # After a restore of the database, the stream is outdated until an observer restarts it.
            if self._has_other_epoch(new_items):
                await self._follow_event_log()
            return
        if new_items and new_items[0].event.seq - new_items[0].skipped > self.seq + 1:
            await self._catch_up()
            new_items = [item for item in new_items if item.event.seq > self.seq]
        self._apply(new_items)

    def _has_other_epoch(self, items: Sequence[FeedItem]) -> bool:
        return any(item.epoch != self.epoch for item in items)

    async def _catch_up(self) -> None:
        items = await stream_reader.items_from_event_log(self.seq, epoch=self.epoch)
        if not items or items[0].event.seq != self.seq + 1 or len(items) == CATCH_UP_EVENTS:
            await self._resync("gap")
        else:
            self._apply(items)

    def _apply(self, items: Iterable[FeedItem]) -> None:
        now, as_of_ms = now_ms(), self.status.as_of_ms
        for item in items:
            self._advance(item.event.seq)
            self.lag_ms = max(0, now - item.event.at_ms)
            self.registry.apply(item, as_of_ms)
        if self._is_idle:  # further events wait for the next poll
            self._is_idle = False
            self._poll_requested.set()
        self._wake()

    def _advance(self, seq: int) -> None:
        self.seq = seq
        if self._target is not None and self._has_reached(self._target):
            self._target = None

    def _has_reached(self, position: ObserverPosition) -> bool:
        return position.epoch == self.epoch and position.seq <= self.seq

    async def _resync(self, reason: str) -> None:
        """Reload the live page data from the database, and make every browser reload its data.

        Each WebSocket gets a `resync` message with `reason`, then a snapshot of each subscribed
        topic.
        """
        await self.status.refresh_records()
        position = await stream_reader.position()
        self.seq = position.seq
        self.epoch = position.epoch
        self._target = None
        self.registry.invalidate()
        for subscriber in self.subscribers:
            subscriber.resync_all(reason)
        self._ready.set()
        self._wake()

    def _wake(self) -> None:
        for subscriber in self.subscribers:
            subscriber.dirty.set()

    # Periodic tasks

    async def _poll_health(self) -> None:
        while True:
            await self.status.refresh_health()
            self._wake()
            await asyncio.sleep(HEALTH_POLL_S)

    async def _poll_records(self) -> None:
        """Poll the records for changes, and then wake the tasks that read them."""
        while True:
            before = self.status.records
            try:
                await self.status.refresh_records()
            finally:
                if self.ready and self._may_have_missed_events():
                    self._log_changed.set()
                self._wake()
            after = self.status.records
            self._is_idle = not (before and after) or before.position == after.position
            if after is not None:
                self._expect(after.position)
            self.registry.tick()
            await wait_for_wakeup(self._poll_requested, RECORDS_POLL_S)

    def _expect(self, position: ObserverPosition) -> None:
        """Start timing the hub's way to the observer's position, unless it is already timed."""
        if self._has_reached(position):
            self._target = None
        elif self._target is None or self._target.epoch != position.epoch:
            self._target = position
            self._target_at = monotonic()

    async def _check_sessions(self) -> None:
        checker = SessionChecker()
        while True:
            keys = {each.session_key for each in self.subscribers}
            close_codes = await run_query("sessions", checker.unauthorized, keys) if keys else {}
            for subscriber in tuple(self.subscribers):
                if subscriber.session_key in close_codes:
                    subscriber.close_with(close_codes[subscriber.session_key])
            await asyncio.sleep(SESSION_CHECK_S)


async def _announce_viewers() -> None:
    """Make the observers pass on changes at once. If this fails, pages only update later."""
    while True:
        with suppress(StatementError, *UNREACHABLE):
            await run_query("viewers", viewers.announce, records_alias())
        await asyncio.sleep(viewers.ANNOUNCE_EVERY_S)


async def _run_forever(name: str, run: Callable[[], Awaitable[None]]) -> None:
    """Run one of the hub's loops, and restart it after any error, such as a database outage."""
    while True:
        try:
            await run()
        except Exception as error:  # noqa: BLE001 - the edge of a background task; it records
            logger.warning("The feed task %s failed and will be restarted: %r", name, error)
            await asyncio.sleep(1)


_hubs: WeakKeyDictionary[asyncio.AbstractEventLoop, FeedHub] = WeakKeyDictionary()


def join(subscriber: HubSubscriber) -> FeedHub:
    """Add the subscriber to the hub of the running event loop, and start the hub if necessary."""
    loop = asyncio.get_running_loop()
    hub = _hubs.get(loop)
    if hub is None:
        hub = _hubs[loop] = FeedHub()
        hub.start()
    hub.subscribers.add(subscriber)
    return hub


async def leave(hub: FeedHub, subscriber: HubSubscriber) -> None:
    """Remove the subscriber from the hub, and stop the hub if no subscriber remains."""
    hub.subscribers.discard(subscriber)
    if not hub.subscribers:
        loop = asyncio.get_running_loop()
        if _hubs.get(loop) is hub:
            del _hubs[loop]
        await hub.stop()
