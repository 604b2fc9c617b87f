"""The WebSocket consumer: authorization, client frames and close codes.

Client frames:
- `{"t": "sub", "topic", "filter"?}`
- `{"t": "unsub" | "focus" | "resync", "topic"}`
- `{"t": "pause" | "resume"}`

Topics: `overview`, `transactions`, `transaction:<gid>`, `locks`, `lock:<store> <kind> <name>`,
`counters`, `counter:<store> <name>`, `queues`, `queue:<store> <name>`, `caches`, `cache:<alias>`,
`waits` and `workers`.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections import deque
from typing import Any, Final
from urllib.parse import parse_qs

from channels.auth import get_user
from channels.generic.websocket import AsyncWebsocketConsumer
from django.core.serializers.json import DjangoJSONEncoder
from django.utils import translation

from coordination.runtime.clock import monotonic

from ..database import has_records
from ..format.timestamps import now_ms
from ..format.topic_names import is_topic_name
from ..limits import (
    FRAME_BYTES,
    FRAMES_PER_SECOND,
    SOCKETS_PER_USER,
    TOPICS_PER_SOCKET,
)
from ..lists.filters import FilterError
from ..web.languages import supported_language
from ..web.permissions import allowed_actions, can_view
from .session_checks import AuthCloseCode
from .socket_subscriptions import CLOSE_FAILED, FeedSubscriber
from .staleness import error_frame
from .thread_pool import run_query
from .topic_factory import open_topic
from .topics import Frame
from .view_registry import TooManyViewsError

logger = logging.getLogger(__name__)

CLOSE_BINARY: Final = 1003
CLOSE_NOT_JSON: Final = 1007
CLOSE_BAD_FRAME: Final = 4400
CLOSE_UNKNOWN_PATH: Final = 4404
CLOSE_TOO_MANY: Final = 4429


class SocketRefusedError(Exception):
    """The client is not authorized, or violates the protocol. The socket is closed with `code`."""

    def __init__(self, code: int) -> None:
        super().__init__(code)
        self.code = code


class _LayerlessConsumer(AsyncWebsocketConsumer):
    """Base class for WebSocket consumers that use no Django Channels channel layer.

    The feed does not need a layer, because it sends nothing through channel groups. A layer would
    cost each socket a Redis connection, and would close the socket whenever Redis is slow.
    """

    channel_layer_alias = "no layer"
    is_closed = False

    async def close_once(self, code: int) -> None:
        """Close the socket once, even if more invalid frames arrive afterwards."""
        if not self.is_closed:
            self.is_closed = True
            await self.close(code)


class UnknownPathConsumer(_LayerlessConsumer):
    """Closes sockets that connect to an unknown path."""

    async def connect(self) -> None:
        await self.accept()
        await self.close_once(CLOSE_UNKNOWN_PATH)


class FeedConsumer(_LayerlessConsumer):
    """The WebSocket consumer of one browser tab, which sends all of that tab's live updates.

    No handler waits for the database. Channels runs one handler at a time, so a waiting one would
    miss the disconnect, and the web server could not stop.
    """

    def __init__(self) -> None:
        super().__init__()
        self.subscriber: FeedSubscriber | None = None
        self._serving: asyncio.Task[None] | None = None
        self._inbox = asyncio.Queue[dict[str, Any]](maxsize=FRAMES_PER_SECOND)
        self._frame_times: deque[float] = deque(maxlen=FRAMES_PER_SECOND)

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Serve the socket, and drop its subscriptions even if the server cancels this task."""
        try:
            await super().__call__(scope, receive, send)
        finally:
            await self.disconnect(CLOSE_FAILED)

    async def connect(self) -> None:
        """Accept the connection, so that a close code can say why a user is not authorized."""
        await self.accept()
        self._serving = asyncio.create_task(self._serve(), name="feed-socket")

    async def disconnect(self, code: int) -> None:
        """Stop sending updates to the closed WebSocket, and drop its subscriptions."""
        if self._serving is not None:
            self._serving.cancel()
            await asyncio.gather(self._serving, return_exceptions=True)
        if (subscriber := self.subscriber) is not None:
            self.subscriber = None
            await subscriber.stop()

    async def receive(self, text_data: str | None = None, bytes_data: bytes | None = None) -> None:
        """Queue one client frame, or close the socket if the frame is invalid."""
        if self.is_closed:
            return
        try:
            self._check_rate_limit()
            self._inbox.put_nowait(_parse_frame(text_data))
        except asyncio.QueueFull:
            await self.close_once(CLOSE_TOO_MANY)
        except SocketRefusedError as error:
            await self.close_once(error.code)

    async def _serve(self) -> None:
        try:
            subscriber = await self._admit()
            while True:
                self._dispatch(await self._inbox.get(), subscriber)
        except SocketRefusedError as error:
            await self.close_once(error.code)
        except Exception as error:  # noqa: BLE001 - the edge of a background task; it records
            logger.warning("Closing a feed socket that cannot be served: %r", error)
            await self.close_once(CLOSE_FAILED)

    async def _admit(self) -> FeedSubscriber:
        if not has_records():
            raise SocketRefusedError(CLOSE_UNKNOWN_PATH)
        user, perms = await run_query("sign-in", _authorize, self.scope)
        query = parse_qs(self.scope.get("query_string", b"").decode("latin-1"))
        self._language = supported_language(query.get("language", [""])[0])
        subscriber = FeedSubscriber(
            session_key=self.scope["session"].session_key or "",
            user_key=str(user.pk),
            send=self._send_frame,
            close=self.close_once,
        )
        self.subscriber = subscriber
        if _count_user_sockets(subscriber) > SOCKETS_PER_USER:
            raise SocketRefusedError(CLOSE_TOO_MANY)
        hub = subscriber.hub
        hello = {"t": "hello", "epoch": hub.epoch, "seq": hub.seq, "server_time": now_ms()}
        subscriber.start(hello | {"perms": perms})
        return subscriber

    async def _send_frame(self, frame: Frame) -> None:
        # All viewers share the frames' lazy strings, so translate them only here.
        with translation.override(self._language):
            text = json.dumps(frame, separators=(",", ":"), cls=DjangoJSONEncoder)
        await self.send(text_data=text)

    def _check_rate_limit(self) -> None:
        now = monotonic()
        if len(self._frame_times) == FRAMES_PER_SECOND and now - self._frame_times[0] < 1:
            raise SocketRefusedError(CLOSE_TOO_MANY)
        self._frame_times.append(now)

    def _dispatch(self, frame: dict[str, Any], subscriber: FeedSubscriber) -> None:
        match frame.get("t"):
            case "sub":
                self._subscribe(frame, subscriber)
            case "unsub":
                subscriber.drop(_topic_name(frame))
            case "focus":
                subscriber.focus = _topic_name(frame)
            case "resync":
                subscriber.resync(_topic_name(frame))
            case "pause" | "resume":
                subscriber.pause(frame["t"] == "pause")
            case _:
                raise SocketRefusedError(CLOSE_BAD_FRAME)

    def _subscribe(self, frame: dict[str, Any], subscriber: FeedSubscriber) -> None:
        name = _topic_name(frame)
        if name not in subscriber.topics and len(subscriber.topics) >= TOPICS_PER_SOCKET:
            raise SocketRefusedError(CLOSE_BAD_FRAME)
        filter_text = frame.get("filter", "")
        if not isinstance(filter_text, str):
            raise SocketRefusedError(CLOSE_BAD_FRAME)
        try:
            subscriber.add(open_topic(name, filter_text, subscriber.hub.registry))
        except (FilterError, TooManyViewsError) as error:
            subscriber.notify(error_frame(name, error))


def _parse_frame(text: str | None) -> dict[str, Any]:
    if text is None:
        raise SocketRefusedError(CLOSE_BINARY)
    if len(text) > FRAME_BYTES or len(text.encode()) > FRAME_BYTES:
        raise SocketRefusedError(CLOSE_BAD_FRAME)
    try:
        frame = json.loads(text)
    except ValueError, RecursionError:
        raise SocketRefusedError(CLOSE_NOT_JSON) from None
    if not isinstance(frame, dict):
        raise SocketRefusedError(CLOSE_BAD_FRAME)
    return frame


def _topic_name(frame: dict[str, Any]) -> str:
    name = frame.get("topic")
    if not is_topic_name(name):
        raise SocketRefusedError(CLOSE_BAD_FRAME)
    return name


def _count_user_sockets(subscriber: FeedSubscriber) -> int:
    return sum(each.user_key == subscriber.user_key for each in subscriber.hub.subscribers)


def _authorize(scope: Any) -> tuple[Any, dict[str, bool]]:
    """Return the session's user, and whether that user may perform each action."""
    # Channels' middleware would run this without a deadline, in the thread that all sockets share.
    user = get_user.func(scope) if "session" in scope else None
    if user is None or not user.is_authenticated:
        raise SocketRefusedError(AuthCloseCode.SIGNED_OUT)
    if not can_view(user):
        raise SocketRefusedError(AuthCloseCode.FORBIDDEN)
    return user, allowed_actions(user)
