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
from functools import partial
from typing import Protocol
from weakref import WeakKeyDictionary

from coordination.exceptions import CoordinationError

from ..event_log import queries as event_queries
from ..event_log.rows import EventRow
from ..format.timestamps import now_ms
from ..limits import (
    CATCH_UP_EVENTS,
    FEED_LINES,
    HEALTH_POLL_S,
    IDLE_STATS_POLL_S,
    RECENT_EVENTS,
    RECORDS_POLL_S,
    SESSION_CHECK_S,
    STATS_POLL_S,
)
from . import stream_reader
from .items import FeedItem
from .polled_stats import COUNT_QUERIES, DOCUMENT_QUERIES, PolledStats
from .polled_status import PolledStatus
from .session_checks import unauthorized_sessions
from .thread_pool import run_query
from .view_registry import ViewRegistry

logger = logging.getLogger(__name__)

POLLED_TOPICS = frozenset({"overview", *COUNT_QUERIES, *DOCUMENT_QUERIES})
"""The WebSocket topics that include statistics which the hub polls from the database."""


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
        self.recent_events: deque[EventRow] = deque(maxlen=RECENT_EVENTS)
        self.stats = PolledStats()
        self.status = PolledStatus()
        self.registry = ViewRegistry()
        self.subscribers: set[HubSubscriber] = set()
        self._stream = stream_reader.FeedStream()
        self._tasks: list[asyncio.Task[None]] = []
        self._poll_requested = asyncio.Event()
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
            "feed-freshness": partial(self._poll_status, self.status.refresh_freshness),
            "feed-health": partial(self._poll_status, self.status.refresh_health),
            "feed-clock": self._run_ticks,
            "feed-sessions": self._check_sessions,
        }
        self._tasks = [
            asyncio.create_task(_run_forever(name, run), name=name) for name, run in loops.items()
        ]

    async def stop(self) -> None:
        """Cancel the background tasks and close the Redis connection."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._stream.aclose()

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
                    await self._poll_event_log()
                    continue
                items = await self._stream.read(self.seq)
            except CoordinationError as error:
                logger.warning(
                    "The feed stream is unavailable; polling the event log instead: %s", error
                )
                await self._poll_event_log()
                continue
            self._set_stale(stale=False)
            if items:
                await self._process(items)
            else:
                await self._poll_event_log(wait=False)

    async def _poll_event_log(self, *, wait: bool = True) -> None:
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
        if wait:
            await asyncio.sleep(RECORDS_POLL_S)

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
            self.registry.apply(item, as_of_ms)
        self._wake()

    async def _resync(self, reason: str) -> None:
        """Reload the live page data from the database, and make every browser reload its data.

        Each WebSocket gets a `resync` message with `reason`, then a snapshot of each subscribed
        topic.
        """
        await self.status.refresh_freshness()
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

    async def _poll_status(self, refresh: Callable[[], Awaitable[None]]) -> None:
        while True:
            await refresh()
            self._wake()
            await asyncio.sleep(HEALTH_POLL_S)

    async def _poll_stats(self) -> None:
        if self.status.freshness is None:
            await self.status.refresh_freshness()
        while True:
            topics = {name for each in self.subscribers for name in each.topics}
            await self.stats.refresh(topics, self.status.as_of_ms)
            self._wake()
            polled = topics & POLLED_TOPICS
            try:
                async with asyncio.timeout(STATS_POLL_S if polled else IDLE_STATS_POLL_S):
                    await self._poll_requested.wait()
            except TimeoutError:
                continue
            self._poll_requested.clear()

    async def _run_ticks(self) -> None:
        await self._ready.wait()
        while True:
            if await self.registry.tick(self.status.as_of_ms):
                self._wake()
            await asyncio.sleep(1)

    async def _check_sessions(self) -> None:
        while True:
            keys = {each.session_key for each in self.subscribers}
            close_codes = await run_query(unauthorized_sessions, keys) if keys else {}
            for subscriber in tuple(self.subscribers):
                if subscriber.session_key in close_codes:
                    subscriber.close_with(close_codes[subscriber.session_key])
            await asyncio.sleep(SESSION_CHECK_S)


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
