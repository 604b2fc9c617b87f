"""Returns an operator to the page of an action that a sign-in or an outage has interrupted.

The page then says whether the action ran. Until then the outcome waits in a cookie of its own: the
session may have ended or be unreachable, and a login page would use up one of Django's messages.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final
from urllib.parse import unquote, urlsplit
from zlib import crc32

from django.conf import settings
from django.contrib import messages
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.urls import get_script_prefix
from django.utils.encoding import escape_uri_path
from django.utils.http import escape_leading_slashes, url_has_allowed_host_and_scheme
from django.utils.translation import gettext_lazy as _

PAGE_PARAMETER: Final = "_concord_page"
"""In the address of a form's action, the page to return to.

It is not a field, because Django's LoginRequiredMiddleware keeps only the address of a POST.
"""
BACKGROUND_HEADER: Final = "Concord-Background"
"""Marks a script's request, whose response the operator does not get to see as a page."""

_PAGE_ATTRIBUTE: Final = "_concord_form_page"
_COOKIE: Final = "concord_interrupted"
_COOKIE_AGE_S: Final = 24 * 3_600


class ActionInterruption(StrEnum):
    """Why an action's request ended without a result."""

    SIGN_IN = "sign-in"
    NOT_POSTED = "not-posted"
    OUTAGE_BEFORE = "outage-before"
    OUTAGE_DURING = "outage-during"


NOTICES: Final = {
    ActionInterruption.SIGN_IN: _(
        "Your action was not run, because you had to sign in first. Repeat it if it is still "
        "needed."
    ),
    ActionInterruption.NOT_POSTED: _(
        "Opening that address ran no action. If you had to sign in after you submitted an action, "
        "it was not run."
    ),
    ActionInterruption.OUTAGE_BEFORE: _(
        "Your action was not run, because the database was unavailable. Repeat it if it is still "
        "needed."
    ),
    ActionInterruption.OUTAGE_DURING: _(
        "The database failed during your action, so it is unknown whether the action took effect. "
        "Check the object and the audit log before you repeat it."
    ),
}


def is_background(request: HttpRequest) -> bool:
    """Return whether a page's script has sent the request."""
    return BACKGROUND_HEADER in request.headers


def take_form_page(request: HttpRequest) -> str | None:
    """Remove `PAGE_PARAMETER` from a request, so that no view takes it for a filter. Return it."""
    if PAGE_PARAMETER not in request.GET:
        return None
    query = request.GET.copy()
    page = query.pop(PAGE_PARAMETER)[-1]
    request.META["QUERY_STRING"] = query.urlencode()
    vars(request).update({"GET": query, _PAGE_ATTRIBUTE: page})
    return page if _is_own_page(request, page) else None


def form_page(request: HttpRequest) -> str | None:
    """Return the page of this site from which a form was posted, or None if it is unknown."""
    pages = (getattr(request, _PAGE_ATTRIBUTE, ""), request.headers.get("Referer", ""))
    return next((page for page in pages if _is_own_page(request, page)), None)


def leave_notice(
    request: HttpRequest, response: HttpResponse, page: str, interruption: ActionInterruption
) -> None:
    """Make `page` report the interruption when this browser next opens it."""
    if is_background(request):
        return  # the script reports the failure itself
    response.set_cookie(
        _COOKIE,
        f"{interruption}.{_digest(unquote(urlsplit(page).path))}",
        max_age=_COOKIE_AGE_S,
        secure=settings.SESSION_COOKIE_SECURE,
        httponly=True,
        samesite="Lax",
    )


def withdraw_notice(request: HttpRequest, response: HttpResponse) -> None:
    """Drop an earlier action's notice, which would be taken for the result of this one."""
    if _COOKIE in request.COOKIES and _COOKIE not in response.cookies:
        response.delete_cookie(_COOKIE, samesite="Lax")


def deliver_notice(request: HttpRequest) -> HttpResponse | None:
    """Turn the notice for a signed-in user's page into a message, and redirect to that page.

    Return None if there is none. The redirect cannot fail, so the notice is shown exactly once.
    """
    kind, _dot, digest = request.COOKIES.get(_COOKIE, "").partition(".")
    if kind not in NOTICES or request.method != "GET" or is_background(request):
        return None
    # Under ASGI, `request.path` lacks a FORCE_SCRIPT_NAME that the proxy has removed.
    paths = (request.path, get_script_prefix() + request.path_info.removeprefix("/"))
    path = next((each for each in paths if _digest(each) == digest), None)
    if path is None:
        return None
    messages.error(request, str(NOTICES[ActionInterruption(kind)]))
    query = request.get_full_path().partition("?")[2]
    path_with_query = escape_leading_slashes(escape_uri_path(path)) + (query and f"?{query}")
    response = HttpResponseRedirect(path_with_query)
    response.delete_cookie(_COOKIE, samesite="Lax")
    return response


def _is_own_page(request: HttpRequest, url: str) -> bool:
    return url_has_allowed_host_and_scheme(url, request.get_host(), request.is_secure())


def _digest(path: str) -> str:
    """Identify a path in a few characters, because an object's name may not fit into a cookie."""
    return f"{crc32(path.encode(errors='replace')):x}"
