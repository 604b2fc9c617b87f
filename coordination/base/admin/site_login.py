"""Finds the login page to which the dashboard sends anonymous users.

A session that any login page creates is valid for the whole site. So the dashboard uses a page that
the site already has, and serves its own form only at the address that `LOGIN_URL` names.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import unquote, urlsplit

from django.conf import global_settings, settings
from django.conf.urls.i18n import is_language_prefix_patterns_used
from django.http import HttpRequest
from django.http.request import validate_host
from django.shortcuts import resolve_url
from django.urls import (
    NoReverseMatch,
    Resolver404,
    ResolverMatch,
    get_script_prefix,
    get_urlconf,
    resolve,
    reverse,
)
from django.utils import translation
from django.views.generic import RedirectView

_NO_SUCH_PAGE: Final = "no-such-folder/no-such-page/"


def find_login_url() -> str | None:
    """Return the URL of the site's login page, or else of the admin's, or else None."""
    url = _site_login_url()
    if url is not None and not _redirects_to_dashboard_form(url):
        return url
    try:
        # "admin" is the application namespace of every AdminSite, whatever its name.
        return reverse("admin:login")
    except NoReverseMatch:
        return None


def names_requested_page(url: str, request: HttpRequest) -> bool:
    """Return whether a browser that is redirected to `url` arrives at the page of `request`."""
    parts = urlsplit(url)
    if parts.netloc and _without_default_port(parts.netloc) != _without_default_port(
        request.get_host()
    ):
        return False
    if unquote(parts.path) == request.path:
        return True
    # Under ASGI, `request.path` lacks a FORCE_SCRIPT_NAME that the proxy has removed.
    page = find_page(url)
    return page is not None and page[0] == request.path_info


def is_dashboard_form(url: str) -> bool:
    """Return whether `url` leads to the dashboard's own login form, on a host of this site."""
    host = urlsplit(url).hostname
    if host and not validate_host(host, settings.ALLOWED_HOSTS):
        return False
    return getattr(_view_class(find_page(url)), "is_concord_login", False)


def find_page(url: str) -> tuple[str, ResolverMatch] | None:
    """Return the path that serves `url`, without the script prefix, and its route.

    Like Django's middleware, this adds a missing slash or language prefix. It ignores the host.
    """
    path, prefix = unquote(urlsplit(url).path), get_script_prefix()
    if not path.startswith(prefix):
        return None
    path = f"/{path.removeprefix(prefix)}"
    paths = [path]
    if settings.APPEND_SLASH and not path.endswith("/"):
        paths.append(f"{path}/")
    language = translation.get_language() or settings.LANGUAGE_CODE
    has_language_prefixes, _ = is_language_prefix_patterns_used(
        get_urlconf() or settings.ROOT_URLCONF
    )
    if has_language_prefixes:
        language = translation.get_language_from_path(path) or language
        paths += [f"/{language}{each}" for each in paths]
    with translation.override(language):
        for candidate in paths:
            try:
                return candidate, resolve(candidate)
            except Resolver404:
                continue
    return None


def _site_login_url() -> str | None:
    """Return `LOGIN_URL` if the project sets it, or if Django's default has a route of its own."""
    if settings.is_overridden("LOGIN_URL") and getattr(settings, "LOGIN_URL", None):
        return resolve_url(settings.LOGIN_URL)
    prefix = get_script_prefix()
    page = find_page(prefix + global_settings.LOGIN_URL.removeprefix("/"))
    if page is None:
        return None
    path, match = page
    # The catch-all route of a CMS or a single-page app matches any path, so it proves nothing.
    catch_all = find_page(prefix + _NO_SUCH_PAGE)
    if catch_all is not None and catch_all[1].route == match.route:
        return None
    return prefix + path.removeprefix("/")


def _redirects_to_dashboard_form(url: str) -> bool:
    """Return whether `url` only redirects to the dashboard's form, which would redirect back."""
    page = None if urlsplit(url).netloc else find_page(url)
    view_class = _view_class(page)
    if page is None or view_class is None or not issubclass(view_class, RedirectView):
        return False
    view = view_class(**getattr(page[1].func, "view_initkwargs", {}))
    target = view.url or view.pattern_name
    try:
        return bool(target) and is_dashboard_form(resolve_url(str(target)))
    except NoReverseMatch:
        return False


def _view_class(page: tuple[str, ResolverMatch] | None) -> type | None:
    return None if page is None else getattr(page[1].func, "view_class", None)


def _without_default_port(host: str) -> str:
    return host.lower().removesuffix(":80").removesuffix(":443")
