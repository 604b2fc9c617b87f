"""Django app configuration of the dashboard."""

from pathlib import Path

from django.apps import AppConfig
from django.core import checks

from concord_dashboard.checks import check_installed_once, check_urls_included


class ConcordDashboardConfig(AppConfig):
    """The app that serves Concord's pages and their live feed."""

    name = "concord_dashboard"
    verbose_name = "Concord dashboard"
    # This folder has no templates, so none can hide a `dashboard/base.html` of the project's.
    path = str(Path(__file__).parent)
    is_concord_dashboard = True
    """Lets system checks recognize the dashboard under either name."""

    def ready(self) -> None:
        """Register the system checks."""
        checks.register(check_installed_once, "concord")
        checks.register(check_urls_included, "concord", checks.Tags.urls)
