"""Django app configuration of the dashboard under its original app name, `dashboard`."""

from django.apps import AppConfig


class DashboardConfig(AppConfig):
    """The app that serves Concord's pages and their live feed."""

    name = "dashboard"
    verbose_name = "Concord dashboard"
    default_auto_field = "django.db.models.BigAutoField"
    is_concord_dashboard = True
    """Lets system checks distinguish this app from a project's own `dashboard`."""
