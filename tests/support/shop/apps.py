"""The app's entry in INSTALLED_APPS."""

from django.apps import AppConfig


class ShopConfig(AppConfig):
    """The tests create and drop this app's tables."""

    name = "tests.support.shop"
    label = "shop"
    default_auto_field = "django.db.models.BigAutoField"
