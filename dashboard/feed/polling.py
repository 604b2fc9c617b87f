"""The view that pages poll when they have no WebSocket.

`GET feed.json?topic=locks&filter=order` returns `{"frames": [...]}`: a heartbeat, and a snapshot or
an error for each topic. A rejected request returns `{"error": "..."}` with status 400, 401, 403 or
429, in the cases in which a socket would be closed, and 503 while the database is down.
"""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from http import HTTPStatus
from typing import Final

from django.contrib.auth.decorators import login_not_required
from django.db import DatabaseError
from django.http import HttpRequest, JsonResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from coordination.health.api import read_health
from coordination.runtime.clock import monotonic

from ..database import QueryTimeoutError, without_atomic_requests
from ..event_log.changes import RecordsDigest, read_digest, reusing_results
from ..format.problems import health_json
from ..format.timestamps import now_ms
from ..format.topic_names import is_topic_name
from ..limits import BROWSER_POLL_S, SOCKETS_PER_USER, TOPICS_PER_SOCKET
from ..lists.filters import FilterError
from ..web.permissions import VIEW_PERMISSION, can_view
from .snapshots import NAVIGATION_COUNTS, read_snapshot
from .staleness import StaleCause, error_frame
from .topics import Frame

logger = logging.getLogger(__name__)


class PollRateLimit:
    """A per-user rate limit for the HTTP polling that replaces the WebSocket.

    A user may make `SOCKETS_PER_USER` requests in `BROWSER_POLL_S` seconds, which is the rate of
    that many open tabs.
    """

    def __init__(self) -> None:
        self._times: dict[object, deque[float]] = defaultdict(
            lambda: deque(maxlen=SOCKETS_PER_USER)
        )

    def allow(self, user_key: object, now: float) -> bool:
        """Count a poll and return True, or return False if the user has reached the limit."""
        times = self._times[user_key]
        if len(times) == SOCKETS_PER_USER and now - times[0] < BROWSER_POLL_S:
            return False
        times.append(now)
        return True


_RATE_LIMIT: Final = PollRateLimit()


@without_atomic_requests
@login_not_required  # a script needs a status code, not a redirect to the login page
@require_safe
@never_cache
def poll(request: HttpRequest) -> JsonResponse:
    """Return a page's current live data over HTTP, for a browser that has no WebSocket."""
    try:
        if rejection := _check_request(request):
            return rejection
        state = read_digest()
        with reusing_results(state):
            return JsonResponse({"frames": _read_frames(request, state)})
    except DatabaseError as error:
        # With a 500 response, Django would email the admins once a second for each open tab.
        logger.warning("A poll of the dashboard could not read the database: %r", error)
        return JsonResponse({"frames": []})


def _check_request(request: HttpRequest) -> JsonResponse | None:
    """Return the response that rejects the request, or None if the request is allowed."""
    if not request.user.is_authenticated:
        return _reject(HTTPStatus.UNAUTHORIZED, "Sign in first.")
    if not can_view(request.user):
        return _reject(HTTPStatus.FORBIDDEN, f"You need the permission {VIEW_PERMISSION}.")
    if not _RATE_LIMIT.allow(request.user.pk, monotonic()):
        return _reject(HTTPStatus.TOO_MANY_REQUESTS, f"Use at most {SOCKETS_PER_USER} tabs.")
    topics = request.GET.getlist("topic")
    if len(topics) > TOPICS_PER_SOCKET:
        return _reject(HTTPStatus.BAD_REQUEST, f"Request at most {TOPICS_PER_SOCKET} topics.")
    if unknown := [topic for topic in topics if not is_topic_name(topic)]:
        return _reject(HTTPStatus.BAD_REQUEST, f"{unknown[0][:100]!r} is not a topic.")
    return None


def _reject(status: HTTPStatus, message: str) -> JsonResponse:
    return JsonResponse({"error": message}, status=status)


def _read_frames(request: HttpRequest, state: RecordsDigest) -> list[Frame]:
    position, freshness = state.position, state.freshness
    try:
        counts = NAVIGATION_COUNTS.read(freshness.as_of_ms)
    except QueryTimeoutError, DatabaseError:
        counts = {}
    frames: list[Frame] = []
    filter_text = request.GET.get("filter", "")
    for topic in request.GET.getlist("topic"):
        head = {"t": "snap", "topic": topic, "epoch": position.epoch, "seq": position.seq, "n": 0}
        try:
            frames.append(head | read_snapshot(topic, filter_text, freshness.as_of_ms))
        except (FilterError, QueryTimeoutError) as error:
            frames.append(error_frame(topic, error))
        except DatabaseError as error:
            logger.warning("A poll of the dashboard could not read %r: %r", topic, error)
            frames.append(error_frame(topic, error))
    cause = StaleCause.TOPIC if any(frame["t"] == "err" for frame in frames) else StaleCause.NONE
    heartbeat = {"t": "hb", "seq": position.seq, "server_time": now_ms(), "lag_ms": None}
    status = cause.to_json() | {"rail": counts, "freshness": freshness.to_json()}
    return [heartbeat | status | {"health": health_json(read_health())}, *frames]
