"""`runserver` logs the dashboard's pages and failures, but not its files and polls."""

import logging

import pytest
from django.core.servers.basehttp import WSGIRequestHandler
from django.urls import reverse


@pytest.mark.parametrize(
    ("path", "status", "level", "is_logged"),
    [
        ("concord-assets/abc/concord/js/shell.js", 200, logging.INFO, False),
        ("feed.json?seq=1", 200, logging.INFO, False),
        ("feed.json?seq=1", 200, logging.DEBUG, True),
        ("feed.json?seq=1", 503, logging.INFO, True),
        ("transactions/", 200, logging.INFO, True),
        ("blog/feed.json", 200, logging.INFO, True),
    ],
)
def test_only_routine_requests_are_omitted(path, status, level, is_logged, caplog):
    handler = WSGIRequestHandler.__new__(WSGIRequestHandler)
    handler.request = None
    handler.requestline = f"GET {reverse('dashboard:overview')}{path} HTTP/1.1"

    with caplog.at_level(level, "django.server"):
        handler.log_request(status, 12)

    assert (path in caplog.text) is is_logged
