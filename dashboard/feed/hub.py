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
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Protocol
from weakref import WeakKeyDictionary

from coordination.connections.django_db.errors import UNREACHABLE, StatementError
from coordination.connections.shared_connections import close_idle
from coordination.exceptions import CoordinationError
from coordination.observing.idle import viewers
from coordination.runtime.clock import monotonic

from ..database import records_alias
from ..event_log import queries as event_queries
from ..event_log.changes import reusing_results
from ..event_log.rows import EventRow
from ..format.timestamps import now_ms
from ..limits import (
    BUSY_POLL_S,
    CATCH_UP_EVENTS,
    FEED_LINES,
    HEALTH_POLL_S,
    RECORDS_POLL_S,
    SESSION_CHECK_S,
    STATS_POLL_S,
    STREAM_BLOCK_S,
)
from . import stream_reader
from .items import FeedItem
from .polled_stats import PolledStats
from .polled_status import PolledStatus
from .session_checks import SessionChecker
from .thread_pool import run_query
from .view_registry import ViewRegistry

logger = logging.getLogger(__name__)


class HubSubscriber(Protocol):
    """The interface through which `FeedHub` notifies, resynchronizes and closes one WebSocket."""

    session_key: str
    user_key: str
    dirty: asyncio.Event

    @property
    def topics(self) -> Collection[str]:
        """The names of the subscribed topics."""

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
        self.stale = False
        """True while neither Redis nor the database can be read. Pages then show as stale."""
        self.recent_events: deque[EventRow] = deque(maxlen=FEED_LINES)
        self.event_count = 0
        """The number of events that the hub has applied since it started."""
        self.stats = PolledStats()
        self.status = PolledStatus()
        self.registry = ViewRegistry()
        self.subscribers: set[HubSubscriber] = set()
        self._stream = stream_reader.FeedStream()
        self._tasks: list[asyncio.Task[None]] = []
        self._is_idle = True
        """Whether the last poll of the records found no new event."""
        self._poll_requested = asyncio.Event()
        self._stats_due, self._tick_due = asyncio.Event(), asyncio.Event()
        self._log_changed, self._events_applied = asyncio.Event(), asyncio.Event()
        self._ready = asyncio.Event()

    @property
    def ready(self) -> bool:
        """Whether the hub has loaded its initial state from the database."""
        return self._ready.is_set()

    # Lifecycle

    def start(self) -> None:
        """Start the hub's background tasks."""
        loops: dict[str, Callable[[], Awaitable[None]]] = {
            "feed-reader": self._read,
            "feed-board": self._poll_stats,
            "feed-records": self._poll_records,
            "feed-health": self._poll_health,
            "feed-shards": self._follow_shards,
            "feed-viewers": _announce_viewers,
            "feed-clock": self._run_ticks,
            "feed-sessions": self._check_sessions,
        }
        self._tasks = [
            asyncio.create_task(_run_forever(name, run), name=name) for name, run in loops.items()
        ]

    async def stop(self) -> None:
        """Cancel the background tasks and close the connections."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._stream.aclose()
        close_idle()

    async def wait_until_loaded(self) -> ViewRegistry:
        """Wait until the hub has loaded its initial state, then return the `ViewRegistry` with the
        open pages' data.
        """
        await self._ready.wait()
        return self.registry

    def request_poll(self) -> None:
        """Poll the page statistics now, so that a new subscriber need not wait for them."""
        self._poll_requested.set()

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
            self._set_stale(stale=False)
            if items:
                await self._process(items)
            elif self._may_have_missed_events():
                await self._poll_event_log()

    def _may_have_missed_events(self) -> bool:
        position = self.status.records.position if self.status.records else None
        return position is None or (position.seq, position.epoch) != (self.seq, self.epoch)

    async def _follow_event_log(self) -> None:
        """Wait briefly for new events in the event log, and read them as long as more arrive."""
        if not (await _wait(self._log_changed, RECORDS_POLL_S) or self.stale):
            return
        pause_s, retry_stream_at = BUSY_POLL_S, monotonic() + STREAM_BLOCK_S
        while pause_s < RECORDS_POLL_S and not (
            self._stream.exists and monotonic() > retry_stream_at
        ):
            seq = self.seq
            await self._poll_event_log()
            pause_s = BUSY_POLL_S if self.seq != seq else pause_s * 2
            await _wait(self._log_changed, pause_s)

    async def _poll_event_log(self) -> None:
        """Poll the database's event log once, which also finds events missing from Redis."""
        try:
            position = await stream_reader.position()
        except Exception:
            self._set_stale(stale=True)
            raise
        self._set_stale(stale=False)
        if position.epoch != self.epoch or position.seq < self.seq:
            await self._resync("epoch")
        elif position.seq > self.seq:
            await self._catch_up()

    async def _process(self, items: Sequence[FeedItem]) -> None:
        new_items = [item for item in items if item.event.seq > self.seq]
        if any(item.epoch != self.epoch for item in new_items):
            await self._resync("epoch")
            return
        if new_items and new_items[0].event.seq - new_items[0].skipped > self.seq + 1:
            await self._catch_up()
            new_items = [item for item in new_items if item.event.seq > self.seq]
        self._apply(new_items)

    async def _catch_up(self) -> None:
        items = await stream_reader.items_from_event_log(self.seq, epoch=self.epoch)
        first_seq = items[0].event.seq if items else self.seq + 1
        if first_seq != self.seq + 1 or len(items) == CATCH_UP_EVENTS:
            await self._resync("gap")
        else:
            self._apply(items)

    def _apply(self, items: Iterable[FeedItem]) -> None:
        now, as_of_ms = now_ms(), self.status.as_of_ms
        for item in items:
            self.seq = item.event.seq
            self.lag_ms = max(0, now - item.event.at_ms)
            self.recent_events.append(item.event.brief())
            self.event_count += 1
            self.registry.apply(item, as_of_ms)
        self._events_applied.set()
        if self._is_idle:  # further events wait for the next poll
            self._is_idle = False
            self.request_poll()
        self._wake()

    async def _resync(self, reason: str) -> None:
        """Reload the live page data from the database, and make every browser reload its data.

        Each WebSocket gets a `resync` message with `reason`, then a snapshot of each subscribed
        topic.
        """
        await self.status.refresh_records()
        position = await stream_reader.position()
        self.seq, self.epoch = position.seq, position.epoch
        latest = await run_query(event_queries.latest_events, FEED_LINES)
        self.recent_events.clear()
        self.recent_events.extend(event.brief() for event in latest)
        await self.registry.reload()
        for subscriber in self.subscribers:
            subscriber.resync_all(reason)
        self._ready.set()
        self._wake()

    def _set_stale(self, *, stale: bool) -> None:
        if self.stale != stale:
            self.stale = stale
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
            after = self.status.records
            self._is_idle = not (before and after) or before.position == after.position
            self._stats_due.set()
            self._tick_due.set()
            self._wake()
            await _wait(self._poll_requested, RECORDS_POLL_S)

    async def _poll_stats(self) -> None:
        while True:
            await _wait(self._stats_due, STATS_POLL_S if self.status.freshness else None)
            topics = {name for each in self.subscribers for name in each.topics}
            started_at = monotonic()
            with reusing_results(self.status.records):
                await self.stats.refresh(topics, self.status.as_of_ms)
            self._wake()
            # Slow queries must not run back to back.
            await asyncio.sleep(min(RECORDS_POLL_S, monotonic() - started_at))

    async def _run_ticks(self) -> None:
        await self._ready.wait()
        while True:
            await _wait(self._tick_due, STATS_POLL_S)
            with reusing_results(self.status.records):
                if await self.registry.tick(self.status.as_of_ms):
                    self._wake()

    async def _follow_shards(self) -> None:
        while True:
            await _wait(self._events_applied, None)
            started_at = monotonic()
            if await self.registry.reload_sharded_counters(self.status.as_of_ms):
                self._wake()
                await asyncio.sleep(BUSY_POLL_S + monotonic() - started_at)

    async def _check_sessions(self) -> None:
        checker = SessionChecker()
        while True:
            keys = {each.session_key for each in self.subscribers}
            close_codes = await run_query(checker.unauthorized, keys) if keys else {}
            for subscriber in tuple(self.subscribers):
                if subscriber.session_key in close_codes:
                    subscriber.close_with(close_codes[subscriber.session_key])
            await asyncio.sleep(SESSION_CHECK_S)


async def _announce_viewers() -> None:
    """Make the observers pass on changes at once. If this fails, pages only update later."""
    while True:
        with suppress(StatementError, *UNREACHABLE):
            await run_query(viewers.announce, records_alias())
        await asyncio.sleep(viewers.ANNOUNCE_EVERY_S)


async def _wait(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait until `event` is set or the time is up. Clear it, and return whether it was set."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
    was_set = event.is_set()
    event.clear()
    return was_set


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
