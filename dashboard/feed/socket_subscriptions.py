"""The subscriptions of one socket, and the loop that sends their changes with backpressure.

The first change after a quiet period is sent immediately. After that, the focused topic gets at
most 40 frames per second and other topics get 10. The loop waits for each send, so a slow client
receives fewer and newer frames. A client that blocks for `SEND_S` is disconnected.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final

from coordination.runtime.clock import monotonic

from ..format.timestamps import now_ms
from ..limits import FLUSH_S, FOCUSED_FLUSH_S, HEARTBEAT_S, SEND_S
from . import hub as hubs
from .hub import FeedHub
from .staleness import StaleCause
from .topics import FeedTopic, Frame, TooFarBehindError

logger = logging.getLogger(__name__)

CLOSE_SLOW: Final = 4408
CLOSE_FAILED: Final = 1011


class FeedSubscriber:
    """The subscriptions of one WebSocket, and the loop that sends their updates to the browser."""

    def __init__(
        self,
        *,
        session_key: str,
        user_key: str,
        send: Callable[[Frame], Awaitable[Any]],
        close: Callable[[int], Awaitable[Any]],
    ) -> None:
        self.session_key = session_key
        self.user_key = user_key
        self.topics: dict[str, FeedTopic] = {}
        self.focus = ""
        self.paused = False
        self.dirty = asyncio.Event()
        self._send = send
        self._close = close
        self._closing: int | None = None
        self._notices: list[Frame] = []
        self._reported_status: object = None
        self._task: asyncio.Task[None] | None = None
        self.hub: FeedHub = hubs.join(self)

    def start(self, hello: Frame) -> None:
        """Queue `hello`, the first message that the client receives, and start the send loop."""
        self._notices.append(hello)
        self._task = asyncio.create_task(self._flush_until_closed(), name="feed-flush")

    async def stop(self) -> None:
        """Stop sending updates, drop this WebSocket's subscriptions and unregister it from the hub.

        The hub (`FeedHub`) is the reader of the event feed that all WebSockets share.
        """
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        for name in tuple(self.topics):
            self.drop(name)
        await hubs.leave(self.hub, self)

    def add(self, topic: FeedTopic) -> None:
        """Subscribe to a topic, replacing any subscription with the same name."""
        self.drop(topic.name)
        self.topics[topic.name] = topic
        # A page subscribes to its charts last, and they must not slow down its main topic. The
        # overview shows only a sample of the events, so it does not need the higher rate either.
        if topic.name.partition(":")[0] not in ("history", "overview"):
            self.focus = topic.name
        self.dirty.set()

    def drop(self, name: str) -> None:
        """Unsubscribe from a topic. Unknown names are ignored."""
        topic = self.topics.pop(name, None)
        if topic is not None:
            for view in topic.views:
                self.hub.registry.release(view)
            self.dirty.set()

    def resync_all(self, reason: str) -> None:
        """Make the send loop send a new snapshot of every subscribed topic.

        If `reason` is not empty, the client first gets a `resync` frame with that reason.
        """
        for topic in self.topics.values():
            topic.needs_snapshot = True
        if reason:
            self.notify({"t": "resync", "reason": reason})

    def resync(self, name: str) -> None:
        """Send a new snapshot of one topic, because the client missed a frame."""
        topic = self.topics.get(name)
        if topic is not None:
            topic.needs_snapshot = True
            self.dirty.set()

    def notify(self, frame: Frame) -> None:
        """Queue a WebSocket message for the client, to be sent ahead of any pending topic
        updates.
        """
        self._notices.append(frame)
        self.dirty.set()

    def pause(self, paused: bool) -> None:
        """Pause or resume updates. A hidden browser tab pauses them and receives only
        heartbeats.
        """
        self.paused = paused
        self.dirty.set()

    def close_with(self, code: int) -> None:
        """Make the send loop close the socket with `code`."""
        self._closing = code
        self.dirty.set()

    async def _flush_until_closed(self) -> None:
        try:
            await self._send_loop()
        except TooFarBehindError, TimeoutError:
            self._closing = CLOSE_SLOW
        except OSError:
            return
        except Exception as error:  # noqa: BLE001 - the edge of a background task; it records
            logger.warning("Closing a feed socket after an unexpected error: %r", error)
            self._closing = CLOSE_FAILED
        await self._close(self._closing or CLOSE_FAILED)

    async def _send_loop(self) -> None:
        heartbeat_at = 0.0
        while self._closing is None:
            self.dirty.clear()
            is_due = monotonic() >= heartbeat_at or self._reported_status != self._status()
            can_report = self.hub.ready or self.hub.status.is_overdue
            heartbeat = self._heartbeat() if is_due and can_report else None
            sent = await self._flush()
            if heartbeat is not None:  # it follows the data that it calls current
                await self._deliver(heartbeat)
                heartbeat_at = monotonic() + HEARTBEAT_S
            if sent:
                await asyncio.sleep(FOCUSED_FLUSH_S if self.focus in sent else FLUSH_S)
            await self._wait_for_change(heartbeat_at)

    async def _wait_for_change(self, heartbeat_at: float) -> None:
        try:
            async with asyncio.timeout(max(0.0, heartbeat_at - monotonic()) or HEARTBEAT_S):
                await self.dirty.wait()
        except TimeoutError:
            return

    async def _flush(self) -> set[str]:
        """Send the queued messages, then the pending update of each subscribed topic.

        Topic updates are skipped while the client has paused them. Return the names of the topics
        for which an update was sent.
        """
        notices, self._notices = self._notices, []
        for notice in notices:
            await self._deliver(notice)
        if self.paused:
            return set()
        sent: set[str] = set()
        for topic in tuple(self.topics.values()):
            frame = topic.frame(self.hub)
            if frame is not None:
                await self._deliver(frame)
                sent.add(topic.name)
        return sent

    async def _deliver(self, frame: Frame) -> None:
        async with asyncio.timeout(SEND_S):
            await self._send(frame)

    def _status(self) -> object:
        """Return a value that changes when the feed's status, health or navigation counts do.

        The send loop uses it to report such a change at once, not at the next periodic heartbeat.
        """
        hub = self.hub
        return self._stale_cause(), hub.status.revision, hub.navigation_counts

    def _stale_cause(self) -> StaleCause:
        hub = self.hub
        if hub.status.records is None or hub.status.is_overdue:
            return StaleCause.DATABASE
        views = [view for topic in self.topics.values() for view in topic.views]
        if any(view.is_failing or (view.follows and hub.is_lagging) for view in views):
            return StaleCause.TOPIC
        return StaleCause.LOADING if any(view.is_new for view in views) else StaleCause.NONE

    def _heartbeat(self) -> Frame:
        hub = self.hub
        self._reported_status = self._status()
        freshness = hub.status.freshness
        return {
            "t": "hb",
            "seq": hub.seq,
            "server_time": now_ms(),
            "lag_ms": hub.lag_ms,
            **self._stale_cause().to_json(),
            "health": hub.status.health,
            "rail": hub.navigation_counts,
            "freshness": None if freshness is None else freshness.to_json(),
        }
