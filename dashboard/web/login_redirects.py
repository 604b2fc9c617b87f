"""Sends anonymous users to the login page, or says what to add if the project has none."""

from __future__ import annotations

from http import HTTPStatus
from urllib.parse import urlsplit

from django.http import HttpRequest, HttpResponse
from django.urls import URLPattern
from django.utils.functional import lazy
from django.utils.http import url_has_allowed_host_and_scheme

from coordination.admin_base.site_login import find_login_url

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


def page_to_return_to(request: HttpRequest) -> str:
    """Return the requested page, or the page that posted an action, whose URL rejects GET."""
    if request.method in {"GET", "HEAD"}:
        return request.get_full_path()
    referrer = request.headers.get("Referer", "")
    if url_has_allowed_host_and_scheme(referrer, request.get_host(), request.is_secure()):
        return referrer
    return reverse_page("overview")


def with_login_url(route: URLPattern) -> URLPattern:
    """Tell Django's LoginRequiredMiddleware where the route's login page is, as the admin does.

    Exempting the route instead would also exempt it from a subclass that demands a second factor.
    """
    vars(route.callback)["login_url"] = lazy(_middleware_login_url, str)()
    return route


def _middleware_login_url() -> str:
    # Without a login page, the dashboard's address says what to add.
    return find_login_url() or reverse_page("login")
