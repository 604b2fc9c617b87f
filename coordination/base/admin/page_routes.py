"""The handling of requests that all routes of the dashboard and of Concord's admin pages share."""

from __future__ import annotations

from functools import wraps
from http import HTTPStatus
from typing import Any

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.urls import URLPattern
from django.utils.translation import gettext as _

from coordination.base.admin.interrupted_actions import (
    ActionInterruption,
    is_background,
    leave_notice,
    take_form_page,
    withdraw_notice,
)
from coordination.connections.database_errors import ErrorKind, classify
from coordination.kernel.reprs import short_repr


def as_page_route(route: URLPattern) -> URLPattern:
    """Return a copy of the route that handles what is no view's own business.

    It leads from an action's address back to its page, keeps the user's messages from scripts, and
    rejects an address that no database can look up.
    """

    @wraps(route.callback)
    def view(request: HttpRequest, /, *args: Any, **kwargs: Any) -> Any:
        page = take_form_page(request)
        if page is not None and request.method == "GET":
            return lead_back(request, page)
        try:
            response = route.callback(request, *args, **kwargs)
        except Exception as error:
            if (rejection := _reject_nul(request, error)) is None:
                raise
            return rejection
        if page is not None:
            withdraw_notice(request, response)
        if is_background(request) and (shown := messages.get_messages(request)):
            shown.used = False  # type: ignore[union-attr]
        return response

    return URLPattern(route.pattern, view, route.default_args, route.name)


def lead_back(request: HttpRequest, page: str) -> HttpResponse:
    """Answer a GET of an action's address, such as a login page's redirect, with `page`."""
    response = HttpResponseRedirect(page)
    leave_notice(request, response, page, ActionInterruption.NOT_POSTED)
    return response


def _reject_nul(request: HttpRequest, error: Exception) -> HttpResponse | None:
    """Return the response if `error` is the driver's refusal of a NUL that the request contains."""
    if classify(error) is not ErrorKind.BAD_VALUE:
        return None
    message = _("{value} contains a NUL character, which no name or id can have. Remove it.")
    if "\x00" in request.path:
        raise Http404(message.format(value=short_repr(request.path))) from error
    fields = (*request.GET.lists(), *request.POST.lists())
    for value in (value for _name, values in fields for value in values):
        if "\x00" in value:
            return HttpResponse(
                message.format(value=short_repr(value)),
                content_type="text/plain; charset=utf-8",
                status=HTTPStatus.BAD_REQUEST,
            )
    return None
