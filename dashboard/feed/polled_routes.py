"""Makes the requests that an open page repeats cheap: no new connection, and one access query."""

from __future__ import annotations

from typing import Any, Final

from django.contrib.auth import BACKEND_SESSION_KEY, SESSION_KEY, load_backend
from django.contrib.auth.backends import ModelBackend
from django.urls import URLPattern

from coordination.base.admin.outage_page import with_outage_page
from coordination.runtime.clock import monotonic

from ..kept_connections import kept_connections
from ..limits import POLLING_SESSIONS, REAUTHENTICATE_S
from ..web.permissions import can_view
from ..web.rendering import render_outage
from .session_checks import SessionChecker

POLLED_ROUTES: Final = ("poll", "ring")

_sessions: Final[dict[str, tuple[float, SessionChecker]]] = {}


def as_polled_route(route: URLPattern) -> URLPattern:
    """Like `with_outage_page()`, for a read-only view that pages request repeatedly."""
    view = kept_connections()(with_outage_page(route, render_outage, _load_viewer).callback)
    return URLPattern(route.pattern, view, route.default_args, route.name)


def _load_viewer(request: Any) -> None:
    """Load `request.user`. A viewer's later requests get the same check as an open socket."""
    key = request.session.session_key if hasattr(request, "session") else None
    if key is None:
        return
    until, checker = _sessions.get(key) or (0.0, SessionChecker())
    if monotonic() < until and (user := checker.signed_in_users({key}).get(key)):
        request.user = user
    elif can_view(request.user) and _has_default_login(request):
        if len(_sessions) >= POLLING_SESSIONS:
            _sessions.clear()
        _sessions[key] = monotonic() + REAUTHENTICATE_S, checker


def _has_default_login(request: Any) -> bool:
    """Return whether the user is the session's, and its backend has no rules of its own."""
    if str(request.user.pk) != request.session.get(SESSION_KEY):
        return False
    backend = type(load_backend(request.session[BACKEND_SESSION_KEY]))
    methods = ("get_user", "user_can_authenticate")
    return all(getattr(backend, name, None) is getattr(ModelBackend, name) for name in methods)
