"""The bank as a Django app."""

from importlib import import_module

from django.apps import AppConfig, apps
from django.utils.translation import gettext_lazy as _


class BankConfig(AppConfig):
    """Registers the bank's panel with the dashboard, if the dashboard is installed."""

    name = "examples.bank"
    label = "bank"
    verbose_name = "Bank (demo)"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Add the total to the overview page. The bank does not depend on the dashboard."""
        if not apps.is_installed("dashboard"):
            return
        from examples.bank.dashboard_panel import TotalPanel

        panels = import_module("dashboard.panels")
        panels.register("bank-total", _("Money in the bank"), TotalPanel().rows)
