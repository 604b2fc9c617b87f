"""The deployment check that logins to the dashboard are throttled."""

from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.checks import CheckMessage, Tags, Warning, register  # noqa: A004

from coordination.checks.registration import TAG


@register(TAG, Tags.security, deploy=True)
def check_login_throttle(**_: Any) -> list[CheckMessage]:
    """Check that django-axes or django-defender is on if the dashboard is installed (W240)."""
    if not any(getattr(each, "is_concord_dashboard", False) for each in apps.get_app_configs()):
        return []
    # django-axes has its own checks for its middleware and its backend.
    has_axes = apps.is_installed("axes") and getattr(settings, "AXES_ENABLED", True)
    if has_axes or apps.is_installed("defender"):
        return []
    return [
        Warning(
            "Concord's dashboard is installed, but nothing limits failed logins, so operators' "
            "passwords can be guessed.",
            hint="Install django-concord[login-throttle], call "
            "concord_dashboard.login_throttle.throttle_logins(globals()) at the end of your "
            "settings, and run migrate. If single sign-on or a proxy limits logins, add "
            "'concord.W240' to SILENCED_SYSTEM_CHECKS.",
            id="concord.W240",
        )
    ]
