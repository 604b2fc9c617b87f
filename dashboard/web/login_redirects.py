"""Sends anonymous users to the login page, or says what to add if the project has none."""

from __future__ import annotations

from functools import wraps
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

from django.http import HttpRequest, HttpResponse
from django.urls import URLPattern
from django.utils.functional import lazy

from coordination.base.admin.interrupted_actions import ActionInterruption, form_page, leave_notice
from coordination.base.admin.page_routes import lead_back
from coordination.base.admin.site_login import find_login_url

from ..package import reverse_page, route_name
from .rendering import render_template


def redirect_to_login(request: HttpRequest, next_url: str) -> HttpResponse:
    """Redirect to the login page, which returns the user to `next_url`."""
    # This imports models, which fails in a project that has not installed `django.contrib.auth`.
    from django.contrib.auth import views

    login_url = find_login_url()
    if login_url is None:
        context = {"route": route_name("login")}
        return render_template(request, "no-login.html", context, status=HTTPStatus.FORBIDDEN)
    login = urlsplit(login_url)
    if login.scheme not in {"", request.scheme} or login.netloc not in {"", request.get_host()}:
        next_url = request.build_absolute_uri(next_url)
    return views.redirect_to_login(next_url, login_url)


def ask_to_sign_in(request: HttpRequest) -> HttpResponse:
    """Redirect to the login page. It returns to the requested page, or to that of a posted form."""
    if request.method in {"GET", "HEAD"}:
        return redirect_to_login(request, request.get_full_path())
    page = form_page(request) or reverse_page("overview")
    response = redirect_to_login(request, page)
    leave_notice(request, response, page, ActionInterruption.SIGN_IN)
    return response


def with_way_back(route: URLPattern) -> URLPattern:
    """Return a copy of the route that gives a browser a page instead of an empty 405 response.

    A login page may send the browser to the address of an action, which accepts only POST.
    """

    @wraps(route.callback)
    def view(request: HttpRequest, /, *args: Any, **kwargs: Any) -> Any:
        response = route.callback(request, *args, **kwargs)
        is_opened = request.method == "GET" and "text/html" in request.headers.get("Accept", "")
        if is_opened and response.status_code == HTTPStatus.METHOD_NOT_ALLOWED:
            return lead_back(request, reverse_page("overview"))
        return response

    return URLPattern(route.pattern, view, route.default_args, route.name)


def with_login_url(route: URLPattern) -> URLPattern:
    """Tell Django's LoginRequiredMiddleware where the route's login page is, as the admin does.

    Exempting the route instead would also exempt it from a subclass that demands a second factor.
    """
    vars(route.callback)["login_url"] = lazy(_middleware_login_url, str)()
    return route


def _middleware_login_url() -> str:
    # Without a login page, the dashboard's address says what to add.
    return find_login_url() or reverse_page("login")
