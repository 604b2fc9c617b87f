"""`with_dashboard()` takes the feed's socket, and leaves the rest to the wrapped application."""

import pytest
from asgiref.testing import ApplicationCommunicator
from django.core.asgi import get_asgi_application
from django.core.exceptions import ImproperlyConfigured
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler

from concord_dashboard.asgi import with_dashboard
from dashboard.routing import websocket_application

WAIT_S = 30


async def own_application(scope, receive, send):
    await send({"type": "own", "event": (await receive())["type"]})


async def exchange(application, scope, *events, replies=1):
    communicator = ApplicationCommunicator(application, scope)
    for event in events:
        await communicator.send_input({"type": event})
    received = [await communicator.receive_output(WAIT_S) for _ in range(replies)]
    if scope["type"] == "websocket":
        communicator.input_queue.put_nowait({"type": "websocket.disconnect", "code": 1000})
    await communicator.wait(WAIT_S)
    return received


def socket(path, origin=b"http://localhost", **scope):
    headers = [(b"host", b"localhost"), (b"origin", origin)]
    return {"type": "websocket", "path": path, "headers": headers, **scope}


@pytest.mark.cases(ci=1)
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("application", "scope"),
    [
        (with_dashboard(own_application), socket("/de/ops/ws/concord-feed")),
        (with_dashboard(own_application), socket("/site/ws/concord-feed", root_path="/site")),
        (websocket_application, socket("/ws/feed")),
    ],
    ids=["prefix", "root-path", "released"],
)
async def test_the_feed_closes_an_anonymous_socket(application, scope):
    _, closed = await exchange(application, scope, "websocket.connect", replies=2)
    assert closed["code"] == 4401


async def test_the_feed_rejects_another_origin():
    scope = socket("/ws/concord-feed", origin=b"http://localhost:1")
    replies = await exchange(with_dashboard(own_application), scope, "websocket.connect")
    assert replies == [{"type": "websocket.close"}]


@pytest.mark.parametrize(
    ("scope", "event"),
    [
        (socket("/ws/feed"), "websocket.connect"),
        (socket("/chat/"), "websocket.connect"),
        ({"type": "http", "path": "/static/admin/css/base.css"}, "http.request"),
        ({"type": "lifespan"}, "lifespan.startup"),
    ],
)
async def test_everything_else_reaches_the_wrapped_application(scope, event):
    replies = await exchange(with_dashboard(own_application), scope, event)
    assert replies == [{"type": "own", "event": event}]


async def test_lifespan_events_are_acknowledged_for_django():
    events = ("lifespan.startup", "lifespan.shutdown")
    replies = await exchange(
        with_dashboard(ASGIHandler()), {"type": "lifespan"}, *events, replies=2
    )
    assert replies == [{"type": f"{event}.complete"} for event in events]


async def test_an_error_during_startup_is_not_hidden():
    async def failing(scope, receive, send):
        await receive()
        raise ValueError("no pool")

    communicator = ApplicationCommunicator(with_dashboard(failing), {"type": "lifespan"})
    await communicator.send_input({"type": "lifespan.startup"})
    with pytest.raises(ValueError, match="no pool"):
        await communicator.wait(WAIT_S)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    "name", ["admin/css/base.css", "coordination/admin.css", "coordination/admin.js"]
)
async def test_admin_files_are_served_with_debug_on(settings, name):
    settings.DEBUG = True
    scope = {"type": "http", "method": "GET", "path": f"/static/{name}"}
    start, body = await exchange(with_dashboard(own_application), scope, "http.request", replies=2)
    assert (start["status"], b"{" in body["body"]) == (200, True)


def test_an_argument_that_is_no_asgi_application_is_rejected():
    for mistake in (get_asgi_application, WSGIHandler(), None):
        with pytest.raises(ImproperlyConfigured, match=r"with_dashboard\(get_asgi_application"):
            with_dashboard(mistake)
