"""Middleware that lets a browser read its own cache writes, whichever process serves it next.

Another process's local copy of a value can be up to MAX_STALENESS out of date. If a request writes
to the cache, its response therefore sets a cookie with the sequence numbers of those writes.
Requests with that cookie read from Redis instead of using older local copies. The cookie expires
once those copies are too stale to be served anyway.

Source: D. Terry et al., "Session guarantees for weakly consistent replicated data", 1994.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from math import ceil
from typing import Any

from asgiref.sync import iscoroutinefunction
from django.conf import settings
from django.core import signing
from django.http import HttpRequest
from django.http.response import HttpResponseBase
from django.utils.decorators import sync_and_async_middleware

from coordination.caches.client.aliases import tiers_by_alias
from coordination.caches.client.consistency_levels import SessionTicket, read_level, request_writes
from coordination.caches.core.types import ReadLevel

COOKIE = "concord-ticket"
COOKIE_MARGIN_S = 1
"""Added to the cookie's lifetime, because browsers count whole seconds."""

SequenceNumbers = Mapping[str, Mapping[str, int]]
"""The content of the read-your-writes cookie: the sequence numbers of a browser's latest writes.

They are indexed by cache alias, and then by shard (group of keys).
"""
Tickets = dict[object, SessionTicket]


@sync_and_async_middleware
def read_your_writes(get_response: Callable[[HttpRequest], Any]) -> Callable[[HttpRequest], Any]:
    """Give each browser read-your-writes consistency.

    Put it first in MIDDLEWARE: it does not see the writes of middleware that comes before it.
    """
    if iscoroutinefunction(get_response):

        async def async_middleware(request: HttpRequest) -> HttpResponseBase:
            from_cookie = _read_cookie(request)
            with _session(from_cookie) as tickets:
                response: HttpResponseBase = await get_response(request)
            return _set_cookie(response, tickets, from_cookie)

        return async_middleware

    def middleware(request: HttpRequest) -> HttpResponseBase:
        from_cookie = _read_cookie(request)
        with _session(from_cookie) as tickets:
            response: HttpResponseBase = get_response(request)
        return _set_cookie(response, tickets, from_cookie)

    return middleware


def _read_cookie(request: HttpRequest) -> SequenceNumbers:
    if COOKIE not in request.COOKIES:
        return {}
    try:
        numbers: SequenceNumbers = signing.loads(request.COOKIES[COOKIE], salt=COOKIE)
    except signing.BadSignature:
        return {}
    return numbers


@contextmanager
def _session(from_cookie: SequenceNumbers) -> Iterator[Tickets]:
    """Apply read-your-writes consistency in the block, and track the request's cache writes.

    `from_cookie` identifies the browser's earlier writes. Reads bypass any in-process copy of a
    value that may predate those writes.
    """
    tickets: Tickets = defaultdict(SessionTicket)
    token = request_writes.set(tickets)
    try:
        if not from_cookie:
            yield tickets
            return
        with ExitStack() as levels:
            for alias, tiers in tiers_by_alias().items():
                if alias in from_cookie:
                    numbers = {int(shard): number for shard, number in from_cookie[alias].items()}
                    levels.enter_context(
                        read_level(tiers.reading, ReadLevel.SESSION, SessionTicket(numbers))
                    )
            yield tickets
    finally:
        request_writes.reset(token)


def _set_cookie(
    response: HttpResponseBase, tickets: Tickets, from_cookie: SequenceNumbers
) -> HttpResponseBase:
    if not tickets or _is_publicly_cacheable(response):
        return response
    all_tiers = tiers_by_alias()
    numbers = {
        alias: {
            **from_cookie.get(alias, {}),
            **{str(s): n for s, n in tickets[tiers].numbers.items()},
        }
        for alias, tiers in all_tiers.items()
        if tiers in tickets or alias in from_cookie
    }
    max_staleness_s = max((all_tiers[alias].max_staleness_s for alias in numbers), default=0.0)
    response.set_cookie(
        COOKIE,
        signing.dumps(numbers, salt=COOKIE),
        max_age=ceil(max_staleness_s) + COOKIE_MARGIN_S,
        path=settings.SESSION_COOKIE_PATH,
        domain=settings.SESSION_COOKIE_DOMAIN,
        secure=settings.SESSION_COOKIE_SECURE,
        httponly=True,
        samesite="Lax",
    )
    return response


def _is_publicly_cacheable(response: HttpResponseBase) -> bool:
    """Return whether shared HTTP caches may store the response, which must then have no cookie."""
    control = str(response.get("Cache-Control", "")).lower()
    return "private" not in control and ("public" in control or "max-age" in control)
