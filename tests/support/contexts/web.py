"""Serves one request with Django's own WSGI or ASGI handler. This module is also the URLconf."""

import asyncio
from contextlib import closing, contextmanager
from functools import cache

import pytest
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.db import connections
from django.http import HttpResponse
from django.test import RequestFactory, override_settings
from django.urls import path

VIEW = "contexts.view"
AROUND = "contexts.around"


def sync_view(request):
    return _view_of(request)() or HttpResponse()


async def async_view(request):
    return await _view_of(request)() or HttpResponse()


def _view_of(request):
    return getattr(request, "scope", request.META)[VIEW]


def handler500(request):
    return HttpResponse(status=500)


urlpatterns = [path("sync", sync_view), path("async", async_view)]


class AroundMiddleware:
    """Lets a request run code around its view, and shows that code the view's exception."""

    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        def proceed():
            request.failure = None
            self.get_response(request)
            if request.failure is not None:
                raise request.failure

        request.META[AROUND](proceed)
        return HttpResponse()

    def process_exception(self, request, exception):
        request.failure = exception
        return HttpResponse(status=500)


@cache
def _handler(handler_class, *middleware):
    with override_settings(MIDDLEWARE=middleware):
        return handler_class()


@contextmanager
def database_options(**options):
    """Change the settings of the default database."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in options.items():
            patch.setitem(connections.settings["default"], name, value)
        yield


def serve_wsgi(view, *, url="/sync", around=None):
    """Request a view without arguments, and read its response."""
    environ = RequestFactory().get(url).environ | {VIEW: view, AROUND: around}
    middleware = [f"{__name__}.AroundMiddleware"] if around else []
    with closing(_handler(WSGIHandler, *middleware)(environ, lambda *_: None)) as response:
        list(response)


async def serve_asgi(view, *, url="/async", disconnect=None):
    """Like `serve_wsgi`. The client disconnects once the event `disconnect` is set."""
    messages = [{"type": "http.request"}]

    async def receive():
        if messages:
            return messages.pop()
        await (disconnect or asyncio.Event()).wait()
        return {"type": "http.disconnect"}

    async def send(message):
        pass

    scope = {"type": "http", "method": "GET", "path": url, "headers": [], VIEW: view}
    with pytest.MonkeyPatch.context() as patch:
        # Each request has a thread of its own, whose connections would otherwise stay open.
        for database in connections.settings.values():
            patch.setitem(database, "CONN_MAX_AGE", 0)
        await _handler(ASGIHandler)(scope, receive, send)
