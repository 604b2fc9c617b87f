"""Add the dashboard's WebSocket to an ASGI application. Importable before Django is set up."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from importlib import import_module
from typing import Any, Final, cast

from django.apps import apps
from django.conf import settings
from django.contrib.staticfiles.handlers import ASGIStaticFilesHandler
from django.core.exceptions import ImproperlyConfigured
from django.core.handlers import asgi
from django.urls import set_script_prefix

from coordination.optional_packages import CHANNELS

logger = logging.getLogger(__name__)

ASGIApplication = Callable[[Any, Any, Any], Awaitable[Any]]

SOCKET_PATH: Final = "ws/concord-feed"
"""The socket's path below the dashboard's prefix.

It is recognized at the end of any path, so it works with every prefix, root path and URLconf.
"""
HAS_SOCKET: Final = "concord_dashboard.has_socket"
"""The key in an HTTP request's scope from which a page learns that the socket is served."""


def with_dashboard(application: ASGIApplication) -> ASGIApplication:
    """Return an ASGI application that serves the dashboard's WebSocket as well as `application`.

    All other requests, WebSockets and lifespan events go to `application`. With `DEBUG` on, the
    static files of Django's admin and Concord's pages in it are served, as `runserver` does.

    Args:
        application: The result of `get_asgi_application()`, or any ASGI application around it.

    Raises:
        ImproperlyConfigured: `application` is not an ASGI application, or Channels is missing.
    """
    _check_setup(application)
    # Django's own handler raises an exception for every WebSocket.
    is_http_only = type(application).__call__ is asgi.ASGIHandler.__call__

    async def dispatch(scope: Any, receive: Any, send: Any) -> Any:
        if scope["type"] == "lifespan":
            return await _run_lifespan(application, scope, receive, send)
        target = application
        if scope["type"] == "http":
            scope = {**scope, HAS_SOCKET: True}
            if _is_admin_file(scope):
                target = ASGIStaticFilesHandler(cast("asgi.ASGIHandler", application))
        elif scope["type"] == "websocket":
            if scope["path"].endswith(f"/{SOCKET_PATH}"):
                target = import_module("concord_dashboard.routing").feed_application
            elif is_http_only:
                target = import_module("concord_dashboard.routing").websocket_application
        return await target(scope, receive, send)

    return dispatch


def _check_setup(application: object) -> None:
    name = getattr(application, "__name__", type(application).__name__)
    if not callable(application) or name in {"get_asgi_application", "WSGIHandler"}:
        raise ImproperlyConfigured(
            f"with_dashboard() needs an ASGI application, not {name}. In asgi.py, write "
            "`application = with_dashboard(get_asgi_application())`. wsgi.py needs no change."
        )
    with CHANNELS.needed_by("with_dashboard()"):
        import_module("channels")


def _is_admin_file(scope: Any) -> bool:
    """Return whether this is a development request for a static file of the admin's pages."""
    if not (settings.DEBUG and apps.is_installed("django.contrib.staticfiles")):
        return False
    # Django adds the script prefix to a relative STATIC_URL at the first access, and caches it.
    set_script_prefix(asgi.get_script_prefix(scope))
    folders = tuple(f"{settings.STATIC_URL}{app}/" for app in ("admin", "coordination"))
    return bool(settings.STATIC_URL and scope["path"].startswith(folders))


async def _run_lifespan(application: ASGIApplication, scope: Any, receive: Any, send: Any) -> None:
    """Pass lifespan events to `application`, or acknowledge them if it does not support them."""
    has_received = False

    async def receive_event() -> Any:
        nonlocal has_received
        has_received = True
        return await receive()

    try:
        await application(scope, receive_event, send)
    except Exception as error:
        # In ASGI, an application rejects the lifespan protocol by raising an exception.
        if has_received:
            raise
        logger.debug("The application does not support lifespan events: %r", error)
    if not has_received:
        for event in ("startup", "shutdown"):
            await receive()
            await send({"type": f"lifespan.{event}.complete"})
