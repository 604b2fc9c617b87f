"""Turn on login throttling with django-axes. Importable from a settings module."""

from __future__ import annotations

from collections.abc import MutableMapping
from datetime import timedelta
from importlib import import_module
from typing import Any, Final

from django.conf import global_settings
from django.core.exceptions import ImproperlyConfigured

from coordination.optional_packages import AXES

_MIDDLEWARE: Final = "axes.middleware.AxesMiddleware"
_BACKEND: Final = "concord_dashboard.login_backend.LoginThrottleBackend"


def throttle_logins(settings: MutableMapping[str, Any]) -> None:
    """Lock a user name out for 15 minutes after 5 failed logins from one address.

    Call `throttle_logins(globals())` at the end of the settings module, and run `migrate`. It adds
    the app, the middleware and the authentication backend of django-axes, which apply to every
    login of the project. `AXES_*` settings that the module defines keep their values. Behind a
    proxy, set COORDINATION["TRUSTED_PROXIES"].

    Raises:
        ImproperlyConfigured: django-axes is missing, or the dashboard is not in INSTALLED_APPS.
    """
    with AXES.needed_by("throttle_logins()"):
        import_module("axes")
    packages = {app.partition(".")[0] for app in settings.get("INSTALLED_APPS", ())}
    if packages.isdisjoint({"concord_dashboard", "dashboard"}) or "MIDDLEWARE" not in settings:
        raise ImproperlyConfigured(
            "throttle_logins() needs MIDDLEWARE, and 'concord_dashboard' in INSTALLED_APPS. Call "
            "`throttle_logins(globals())` at the end of your settings module."
        )
    if "axes" not in packages:
        settings["INSTALLED_APPS"] = [*settings["INSTALLED_APPS"], "axes"]
    if _MIDDLEWARE not in settings["MIDDLEWARE"]:
        settings["MIDDLEWARE"] = [*settings["MIDDLEWARE"], _MIDDLEWARE]
    backends = settings.get("AUTHENTICATION_BACKENDS", global_settings.AUTHENTICATION_BACKENDS)
    if not any(each == _BACKEND or each.startswith("axes.") for each in backends):
        settings["AUTHENTICATION_BACKENDS"] = [_BACKEND, *backends]
    dashboard = "concord_dashboard" if "concord_dashboard" in packages else "dashboard"
    defaults = {
        "AXES_FAILURE_LIMIT": 5,
        "AXES_COOLOFF_TIME": timedelta(minutes=15),
        # By address alone, one user's typos would lock out everyone behind the same proxy.
        "AXES_LOCKOUT_PARAMETERS": [["username", "ip_address"]],
        "AXES_RESET_ON_SUCCESS": True,
        "AXES_RESET_COOL_OFF_ON_FAILURE_DURING_LOCKOUT": False,
        # Django's login forms use this name, whatever the user model's USERNAME_FIELD is.
        "AXES_USERNAME_FORM_FIELD": "username",
        "AXES_DISABLE_ACCESS_LOG": True,
        "AXES_VERBOSE": False,
    }
    if settings.keys().isdisjoint({"AXES_LOCKOUT_TEMPLATE", "AXES_LOCKOUT_URL"}):
        defaults["AXES_LOCKOUT_CALLABLE"] = f"{dashboard}.web.lockout.locked_out"
    if not any(name.startswith("AXES_IPWARE_") for name in settings):
        defaults["AXES_CLIENT_IP_CALLABLE"] = "coordination.base.admin.access.client_address"
    for name, value in defaults.items():
        settings.setdefault(name, value)
