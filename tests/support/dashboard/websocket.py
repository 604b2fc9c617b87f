"""A plain WebSocket client for the feed."""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect

from tests.support.dashboard.users import Web

Frame = dict[str, Any]
WAIT_S = 60


class Tab:
    """One open socket, which stores every frame that it receives."""

    def __init__(self, connection: ClientConnection) -> None:
        self.connection = connection
        self.frames: list[Frame] = []

    def say(self, **frame: Any) -> None:
        self.connection.send(json.dumps(frame))

    def next(self, *kinds: str, topic: str | None = None, within_s: float = WAIT_S) -> Frame:
        """Return the next frame of one of these kinds, skipping others."""
        until = time.monotonic() + within_s
        while True:
            frame: Frame = json.loads(self.connection.recv(max(0.01, until - time.monotonic())))
            self.frames.append(frame)
            if frame["t"] in kinds and topic in (None, frame.get("topic")):
                return frame

    def closed(self, *, within_s: float = WAIT_S) -> int:
        """Read until the server closes the socket, and return the close code."""
        until = time.monotonic() + within_s
        try:
            while True:
                self.connection.recv(max(0.01, until - time.monotonic()))
        except ConnectionClosed as closed:
            return closed.rcvd.code if closed.rcvd is not None else 1006


class TopicState:
    """The client-side state of a topic. It applies snapshots and deltas as the scripts do."""

    def __init__(self, client: Tab, topic: str, **options: str) -> None:
        self.client, self.topic = client, topic
        self.rows: dict[str, Frame] = {}
        self.agg: Frame = {}
        self.frames: list[Frame] = []
        self.seq = self.n = -1
        # Transaction rows are identified by their gid.
        self._key = "gid" if topic == "transactions" else "id"
        self._position = len(client.frames)
        client.say(t="sub", topic=topic, **options)
        self.step("snap")

    def step(self, *kinds: str, within_s: float = WAIT_S) -> Frame:
        frame = self._next(kinds or ("snap", "d"), within_s)
        if frame["t"] == "snap":
            self.rows = {row[self._key]: row for row in frame.get("rows", ())}
        else:
            assert (frame["from"], frame["n"]) == (self.seq, self.n + 1)
            self.rows |= {row[self._key]: row for row in frame["up"]}
            for gone in frame["del"]:
                self.rows.pop(gone)
        self.agg |= frame["agg"]
        self.seq, self.n = frame["seq"], frame["n"]
        self.frames.append(frame)
        return frame

    def _next(self, kinds: tuple[str, ...], within_s: float) -> Frame:
        """Return the topic's next frame, even if a wait for another frame has skipped it."""
        for frame in self.client.frames[self._position :]:
            self._position += 1
            if frame["t"] in kinds and frame.get("topic") == self.topic:
                return frame
        frame = self.client.next(*kinds, topic=self.topic, within_s=within_s)
        self._position = len(self.client.frames)
        return frame

    def until(self, holds: Callable[[TopicState], bool], *, within_s: float = WAIT_S) -> None:
        end = time.monotonic() + within_s
        while not holds(self):
            self.step(within_s=max(0.01, end - time.monotonic()))

    @property
    def names(self) -> set[str]:
        return {row["name"] for row in self.rows.values()}


@contextmanager
def tab(web: Web, session: str = "", *, path: str = "/ws/feed", origin: str = "") -> Iterator[Tab]:
    """Open a socket as a browser with this session would."""
    with connect(
        f"ws://127.0.0.1:{web.port}{path}",
        origin=origin or web.origin,  # type: ignore[arg-type]
        additional_headers={"Cookie": f"sessionid={session}"} if session else {},
        max_size=None,
    ) as connection:
        yield Tab(connection)
