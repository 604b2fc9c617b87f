"""The app's entry in INSTALLED_APPS."""

from django.apps import AppConfig


class GuardedConfig(AppConfig):
    """The test app, whose tables the tests create and drop themselves."""

    name = "tests.support.guarded"
    label = "guarded"
    default_auto_field = "django.db.models.BigAutoField"
