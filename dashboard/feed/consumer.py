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

import json
from collections import deque
from typing import Any, Final
from urllib.parse import parse_qs

from channels.generic.websocket import AsyncWebsocketConsumer
from django.core.serializers.json import DjangoJSONEncoder
from django.utils import translation
from django.utils.functional import lazy

from coordination.runtime.clock import monotonic

from ..database import QueryTimeoutError, has_records
from ..format.timestamps import now_ms
from ..format.topic_names import is_topic_name
from ..limits import (
    FRAME_BYTES,
    FRAMES_PER_SECOND,
    SOCKETS_PER_USER,
    TOPICS_PER_SOCKET,
)
from ..lists.filters import FilterError, parse_filter
from ..web.languages import supported_language
from ..web.permissions import allowed_actions, can_view
from .live_lists import TooManyViewsError
from .polled_stats import DOCUMENT_QUERIES
from .session_checks import AuthCloseCode
from .socket_subscriptions import FeedSubscriber
from .thread_pool import run_query
from .topics import (
    DetailTopic,
    DocumentTopic,
    FeedTopic,
    Frame,
    ListTopic,
    OverviewTopic,
    TransactionTopic,
)
from .view_registry import GRAMMARS

CLOSE_BINARY: Final = 1003
CLOSE_NOT_JSON: Final = 1007
CLOSE_BAD_FRAME: Final = 4400
CLOSE_UNKNOWN_PATH: Final = 4404
CLOSE_TOO_MANY: Final = 4429


class BadFrameError(Exception):
    """The client sent a frame that violates the protocol. The socket is closed with `code`."""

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
    """The WebSocket consumer of one browser tab, which sends all of that tab's live updates."""

    subscriber: FeedSubscriber | None = None

    async def connect(self) -> None:
        """Accept the connection. If the user is not authorized, close it with a code that
        says why.
        """
        await self.accept()
        if not has_records():
            await self.close_once(CLOSE_UNKNOWN_PATH)
            return
        # Frames that arrive before this authorization check completes are ignored.
        user, session = self.scope.get("user"), self.scope.get("session")
        if user is None or not user.is_authenticated or session is None:
            await self.close_once(AuthCloseCode.SIGNED_OUT)
            return
        perms = await run_query(_permissions, user)
        if perms is None:
            await self.close_once(AuthCloseCode.FORBIDDEN)
            return
        query = parse_qs(self.scope.get("query_string", b"").decode("latin-1"))
        self._language = supported_language(query.get("language", [""])[0])
        self._frame_times: deque[float] = deque(maxlen=FRAMES_PER_SECOND)
        subscriber = FeedSubscriber(
            session_key=session.session_key or "",
            user_key=str(user.pk),
            send=self._send_frame,
            close=self.close_once,
        )
        self.subscriber = subscriber
        if _count_user_sockets(subscriber) > SOCKETS_PER_USER:
            await self.close_once(CLOSE_TOO_MANY)
            return
        hub = subscriber.hub
        hello = {"t": "hello", "epoch": hub.epoch, "seq": hub.seq, "server_time": now_ms()}
        subscriber.start(hello | {"perms": perms})

    async def disconnect(self, code: int) -> None:
        """Stop sending updates to the closed WebSocket, and drop its subscriptions."""
        subscriber, self.subscriber = self.subscriber, None
        if subscriber is not None:
            await subscriber.stop()

    async def receive(self, text_data: str | None = None, bytes_data: bytes | None = None) -> None:
        """Handle one client frame, or close the socket if the frame is invalid."""
        if self.subscriber is None or self.is_closed:
            return
        try:
            self._check_rate_limit()
            await self._dispatch(_parse_frame(text_data), self.subscriber)
        except BadFrameError as error:
            await self.close_once(error.code)

    async def _send_frame(self, frame: Frame) -> None:
        # All viewers share the frames' lazy strings, so translate them only here.
        with translation.override(self._language):
            text = json.dumps(frame, separators=(",", ":"), cls=DjangoJSONEncoder)
        await self.send(text_data=text)

    def _check_rate_limit(self) -> None:
        now = monotonic()
        if len(self._frame_times) == FRAMES_PER_SECOND and now - self._frame_times[0] < 1:
            raise BadFrameError(CLOSE_TOO_MANY)
        self._frame_times.append(now)

    async def _dispatch(self, frame: dict[str, Any], subscriber: FeedSubscriber) -> None:
        match frame.get("t"):
            case "sub":
                await self._subscribe(frame, subscriber)
            case "unsub":
                subscriber.drop(_topic_name(frame))
            case "focus":
                subscriber.focus = _topic_name(frame)
            case "resync":
                subscriber.resync(_topic_name(frame))
            case "pause" | "resume":
                subscriber.pause(frame["t"] == "pause")
            case _:
                raise BadFrameError(CLOSE_BAD_FRAME)

    async def _subscribe(self, frame: dict[str, Any], subscriber: FeedSubscriber) -> None:
        name = _topic_name(frame)
        if name not in subscriber.topics and len(subscriber.topics) >= TOPICS_PER_SOCKET:
            raise BadFrameError(CLOSE_BAD_FRAME)
        try:
            subscriber.add(await _create_topic(name, frame, subscriber))
        except (FilterError, QueryTimeoutError, TooManyViewsError) as error:
            subscriber.notify({"t": "err", "topic": name, "message": lazy(str, str)(error)})


def _parse_frame(text: str | None) -> dict[str, Any]:
    if text is None:
        raise BadFrameError(CLOSE_BINARY)
    if len(text) > FRAME_BYTES or len(text.encode()) > FRAME_BYTES:
        raise BadFrameError(CLOSE_BAD_FRAME)
    try:
        frame = json.loads(text)
    except (ValueError, RecursionError):
        raise BadFrameError(CLOSE_NOT_JSON) from None
    if not isinstance(frame, dict):
        raise BadFrameError(CLOSE_BAD_FRAME)
    return frame


def _topic_name(frame: dict[str, Any]) -> str:
    name = frame.get("topic")
    if not is_topic_name(name):
        raise BadFrameError(CLOSE_BAD_FRAME)
    return name


async def _create_topic(name: str, frame: dict[str, Any], subscriber: FeedSubscriber) -> FeedTopic:
    if name == "overview":
        return OverviewTopic()
    if name in DOCUMENT_QUERIES:
        return DocumentTopic(name)
    registry = await subscriber.hub.wait_until_loaded()
    if name in GRAMMARS:
        text = frame.get("filter", "")
        if not isinstance(text, str):
            raise BadFrameError(CLOSE_BAD_FRAME)
        return ListTopic(
            name, await registry.acquire_list(name, parse_filter(text, GRAMMARS[name]))
        )
    kind, _, key = name.partition(":")
    if kind == "transaction":
        return TransactionTopic(await registry.acquire_transaction(key))
    return DetailTopic(kind, await registry.acquire_object(kind, key))


def _count_user_sockets(subscriber: FeedSubscriber) -> int:
    return sum(each.user_key == subscriber.user_key for each in subscriber.hub.subscribers)


def _permissions(user: Any) -> dict[str, bool] | None:
    """Return whether the user may perform each action, or None if denied dashboard access."""
    if not can_view(user):
        return None
    return allowed_actions(user)
