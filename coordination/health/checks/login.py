"""Checks that the dashboard has a login page, and that its own form is throttled."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.checks import CheckMessage, Error, Tags, Warning, register  # noqa: A004
from django.urls import NoReverseMatch, get_urlconf, reverse, set_urlconf

from coordination.base.admin.site_login import find_login_url, is_dashboard_form
from coordination.health.checks.registration import TAG


@register(TAG, Tags.urls)
def check_login_page(**_: Any) -> list[CheckMessage]:
    """Check that the dashboard can send anonymous users to a login page (E172, W172)."""
    with _mounted_dashboard() as package:
        if package is None:
            return []
        hint = (
            "Set LOGIN_URL to your login page. To use the dashboard's own form, which asks only "
            f'for a password, add: LOGIN_URL = "{package}:login"'
        )
        try:
            url = find_login_url()
        except NoReverseMatch:
            problem = "LOGIN_URL is neither a URL nor the name of a route of this project."
            return [Error(problem, hint=hint, id="concord.E172")]
    # Only a warning, because a proxy or a middleware may sign users in without a page.
    if url is None and not any("RemoteUser" in path for path in settings.MIDDLEWARE):
        problem = "Users cannot sign in to Concord's dashboard: the project has no login page."
        return [Warning(problem, hint=hint, id="concord.W172")]
    return []


@register(TAG, Tags.security, deploy=True)
def check_login_throttle(**_: Any) -> list[CheckMessage]:
    """Check that django-axes or django-defender is on if the dashboard's form is (W240)."""
    # django-axes has its own checks for its middleware and its backend.
    has_axes = apps.is_installed("axes") and getattr(settings, "AXES_ENABLED", True)
    if has_axes or apps.is_installed("defender") or not _is_own_form_on():
        return []
    return [
        Warning(
            "LOGIN_URL names the login form of Concord's dashboard, but nothing limits failed "
            "logins, so operators' passwords can be guessed.",
            hint="Install django-concord[login-throttle], call "
            "concord_dashboard.login_throttle.throttle_logins(globals()) at the end of your "
            "settings, and run migrate. If a proxy limits logins, add 'concord.W240' to "
            "SILENCED_SYSTEM_CHECKS.",
            id="concord.W240",
        )
    ]


def _is_own_form_on() -> bool:
    with _mounted_dashboard() as package:
        try:
            url = package and find_login_url()
        except NoReverseMatch:
            return False  # E172 reports it
        return is_dashboard_form(url) if url else False


@contextmanager
def _mounted_dashboard() -> Iterator[str | None]:
    """Activate the URLconf that includes the dashboard, and yield the dashboard's import name."""
    package, urlconf = next(_mounts(), (None, None))
    previous = get_urlconf()
    set_urlconf(urlconf)
    try:
        yield package
    finally:
        set_urlconf(previous)


def _mounts() -> Iterator[tuple[str, str]]:
    configs = apps.get_app_configs()
    installed = [each.name for each in configs if getattr(each, "is_concord_dashboard", False)]
    if not installed:
        return
    # django-tenants has a separate URLconf for the public schema, where the dashboard belongs.
    urlconfs = [getattr(settings, name, None) for name in ("PUBLIC_SCHEMA_URLCONF", "ROOT_URLCONF")]
    for package, urlconf in product(["concord_dashboard", *installed], filter(None, urlconfs)):
        try:
            reverse(f"{package}:login", urlconf)
        except NoReverseMatch:
            continue
        yield package, urlconf
