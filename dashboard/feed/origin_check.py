"""Accept WebSocket handshakes only from trusted origins, as Django's CSRF check does for forms.

The Origin header must equal the requested origin or one of CSRF_TRUSTED_ORIGINS, including the
scheme and the port. Channels' own validator accepts any port when a pattern names none, which would
trust other sites on the same host. A handshake without an Origin header is rejected, because
browsers always send one.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from io import BytesIO
from typing import Any
from urllib.parse import urlsplit

from django.core.exceptions import DisallowedHost
from django.core.handlers.asgi import ASGIRequest

_DEFAULT_PORTS = {"http": 80, "https": 443}
_SCHEMES = {"ws": "http", "wss": "https"}

logger = logging.getLogger(__name__)


def normalize_origin(origin: str) -> str | None:
    """Return the origin as lower-case `scheme://host:port`, or None if it is not a valid origin."""
    try:
        parts = urlsplit(origin)
        port = parts.port
    except ValueError:
        return None
    if parts.scheme not in _DEFAULT_PORTS or not parts.hostname or parts.path or parts.query:
        return None
    return f"{parts.scheme}://{parts.hostname}:{port or _DEFAULT_PORTS[parts.scheme]}"


def requested_origin(scope: dict[str, Any]) -> str | None:
    """Return the origin that the handshake was sent to, using Django's host and proxy settings."""
    scheme = _SCHEMES[scope.get("scheme", "ws")]
    request = ASGIRequest({**scope, "method": "GET", "scheme": scheme}, BytesIO())
    try:
        return normalize_origin(f"{request.scheme}://{request.get_host()}")
    except DisallowedHost:
        return None


class ExactOriginValidator:
    """ASGI middleware that checks the `Origin` header of WebSocket handshakes.

    It responds with 403 unless the origin is the requested site itself or is listed in `origins`.
    """

    def __init__(self, application: Any, origins: Iterable[str]) -> None:
        self.application = application
        self.origins = frozenset(filter(None, map(normalize_origin, origins)))

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> Any:
        headers = [value for name, value in scope.get("headers", ()) if name == b"origin"]
        origin = normalize_origin(headers[0].decode("latin-1")) if len(headers) == 1 else None
        if origin is not None and (origin in self.origins or origin == requested_origin(scope)):
            return await self.application(scope, receive, send)
        logger.warning(
            "Rejected a WebSocket from origin %s: it is not this site (%s) and is not listed in "
            "CSRF_TRUSTED_ORIGINS.",
            origin,
            requested_origin(scope),
        )
        # Closing the socket before accepting it makes the server respond with 403.
        await receive()
        await send({"type": "websocket.close"})
        return None
