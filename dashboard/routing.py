"""The WebSocket routes of the dashboard."""

from __future__ import annotations

from django.conf import settings
from django.urls import path, re_path

from coordination.optional_packages import CHANNELS

from .feed.origin_check import ExactOriginValidator

with CHANNELS.needed_by("The dashboard's WebSocket"):
    from channels.routing import URLRouter
    from channels.sessions import SessionMiddlewareStack

    from .feed.consumer import FeedConsumer, UnknownPathConsumer

    _feed = FeedConsumer.as_asgi()  # Channels 2 lacks this method


websocket_urlpatterns = [
    path("ws/feed", _feed),
    # Without this catch-all route, every request for an unknown path would log a traceback.
    re_path(r"", UnknownPathConsumer.as_asgi()),
]

feed_application = ExactOriginValidator(
    SessionMiddlewareStack(_feed), settings.CSRF_TRUSTED_ORIGINS
)
"""The ASGI application that serves the live feed's WebSocket, whatever the URL path.
`with_dashboard()` routes to it.
"""

websocket_application = ExactOriginValidator(
    SessionMiddlewareStack(URLRouter(websocket_urlpatterns)), settings.CSRF_TRUSTED_ORIGINS
)
"""The application to put under "websocket" in the project's `ProtocolTypeRouter`."""
