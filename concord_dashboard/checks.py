"""System checks for mistakes with the dashboard's two import names."""

from __future__ import annotations

from typing import Any

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.urls import URLResolver, get_resolver


def check_installed_once(**_: Any) -> list[checks.CheckMessage]:
    """Check that the dashboard is not installed under both names (W170)."""
    if sum(getattr(each, "is_concord_dashboard", False) for each in apps.get_app_configs()) < 2:
        return []
    return [
        checks.Warning(
            "INSTALLED_APPS lists both 'dashboard' and 'concord_dashboard', and both are Concord's "
            "dashboard.",
            hint="Remove 'dashboard'. If it is meant to be your own app, give its folder an "
            "__init__.py and put it next to manage.py, so that Python finds it before Concord's.",
            id="concord.W170",
        )
    ]


def check_urls_included(**_: Any) -> list[checks.CheckMessage]:
    """Check that the project includes `concord_dashboard.urls` (W171)."""
    # django-tenants has a separate URLconf for the public schema, where the dashboard belongs.
    urlconfs = [getattr(settings, name, None) for name in ("ROOT_URLCONF", "PUBLIC_SCHEMA_URLCONF")]
    resolvers = [get_resolver(urlconf) for urlconf in urlconfs if urlconf]
    if not resolvers or any(map(_includes_dashboard, resolvers)):
        return []
    return [
        checks.Warning(
            "'concord_dashboard' is installed, but the URLconf does not include "
            "'concord_dashboard.urls'.",
            hint="Add path('concord/', include('concord_dashboard.urls')) to urlpatterns. Do not "
            "use 'dashboard.urls' for this: it is your own app's module if you have a 'dashboard'.",
            id="concord.W171",
        )
    ]


def _includes_dashboard(resolver: URLResolver) -> bool:
    return resolver.app_name == "concord_dashboard" or any(
        _includes_dashboard(each) for each in resolver.url_patterns if isinstance(each, URLResolver)
    )
