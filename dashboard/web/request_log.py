"""Keeps the dashboard's files and polls out of `runserver`'s log, where they hide the project's."""

import logging
from collections.abc import Collection
from http import HTTPStatus

from django.urls import Resolver404, resolve

from ..package import PACKAGE

_server_log = logging.getLogger("django.server")


def omit_routes(names: Collection[str]) -> None:
    """Drop the successful requests for these routes, unless the logger's level is DEBUG."""

    def is_logged(record: logging.LogRecord) -> bool:
        if getattr(record, "status_code", None) not in (HTTPStatus.OK, HTTPStatus.NOT_MODIFIED):
            return True
        return _server_log.isEnabledFor(logging.DEBUG) or _route_of(record) not in names

    _server_log.addFilter(is_logged)


def _route_of(record: logging.LogRecord) -> str | None:
    """Return the dashboard's route in a line such as `"GET /path?query HTTP/1.1" 200 12`."""
    try:
        target = record.getMessage().split()[1]
        match = resolve(target.partition("?")[0])
    except IndexError, Resolver404:
        return None
    return match.url_name if PACKAGE in match.app_names else None
