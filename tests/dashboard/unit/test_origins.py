"""The origin check of WebSocket handshakes."""

from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.test import override_settings

from dashboard.feed.origin_check import ExactOriginValidator


def opens(origin: str, host: str, *, scheme: str = "ws", proto: str = "") -> bool:
    """Return whether `origin` may open a socket on `host` when no other origin is trusted."""
    reached = []

    async def application(scope: Any, receive: Any, send: Any) -> None:
        reached.append(scope)

    async def receive() -> dict[str, str]:
        return {"type": "websocket.connect"}

    async def send(message: dict[str, str]) -> None:
        assert message == {"type": "websocket.close"}

    headers = {"host": host, "origin": origin, "x-forwarded-proto": proto}
    scope = {
        "type": "websocket",
        "scheme": scheme,
        "path": "/ws/feed",
        "query_string": b"",
        "headers": [(name.encode(), value.encode()) for name, value in headers.items()],
    }
    with override_settings(
        ALLOWED_HOSTS=["shop.example"], SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https")
    ):
        async_to_sync(ExactOriginValidator(application, []))(scope, receive, send)
    return bool(reached)


def test_a_page_opens_a_socket_of_its_own_host_without_a_setting() -> None:
    assert opens("http://shop.example:8000", "shop.example:8000")
    assert opens("https://shop.example", "shop.example", scheme="wss", proto="https")
    assert opens("https://shop.example", "shop.example", proto="https")


@pytest.mark.parametrize(
    ("origin", "host"),
    [
        ("http://shop.example:9000", "shop.example:8000"),
        ("https://shop.example:8000", "shop.example:8000"),
        ("http://evil.example", "shop.example"),
        ("http://evil.example", "evil.example"),  # DNS rebinding to this server
        ("null", "shop.example"),
    ],
)
def test_another_origin_is_rejected_and_the_log_names_the_setting(
    origin: str, host: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert not opens(origin, host)
    assert "CSRF_TRUSTED_ORIGINS" in caplog.text
