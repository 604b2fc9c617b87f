"""Django system checks that the webhook and e-mail alerts in COORDINATION["ALERTS"] can be sent."""

import ssl
import warnings
from collections.abc import Iterator

import django
from django.conf import settings as django_settings
from django.core.checks import CheckMessage, Error, Warning, register  # noqa: A004

from coordination.connections.django_db.database import is_postgresql
from coordination.health.checks.capabilities import register_capability_check
from coordination.health.checks.registration import TAG, with_settings
from coordination.kernel.settings.values import Settings

_DEVELOPMENT_BACKENDS = tuple(
    f"django.core.mail.backends.{name}.EmailBackend"
    for name in ("console", "dummy", "filebased", "locmem")
)


@register_capability_check(TAG)
@with_settings
def check_alerts(settings: Settings) -> Iterator[CheckMessage]:
    """Check that the configured alerts can work.

    Report E190 if the database is not PostgreSQL, so that no incidents are recorded to alert on.
    Report E191 if the webhook's CA file cannot be loaded.
    """
    webhook, using = settings.alerts.webhook, settings.transactions.using
    has_channel = webhook or settings.alerts.email
    if has_channel and using in django_settings.DATABASES and not is_postgresql(using):
        yield Error(
            f"COORDINATION['ALERTS'] has no effect: the database {using!r} is not PostgreSQL, so "
            "no incidents are recorded.",
            hint="Set COORDINATION['TRANSACTIONS']['USING'] to a PostgreSQL database, or remove "
            "'ALERTS'.",
            id="concord.E190",
        )
    if webhook and webhook.ca:
        try:
            ssl.create_default_context(cafile=webhook.ca)
        except (OSError, ValueError) as error:
            yield Error(
                f"COORDINATION['ALERTS']['WEBHOOK']['CA']: cannot load {webhook.ca!r}: {error}",
                hint="Name a readable PEM file of certificates.",
                id="concord.E191",
            )


@register(TAG, deploy=True)
@with_settings
def check_alert_mail_backend(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if alert e-mails go to one of Django's development backends (W190)."""
    if settings.alerts.email and (backend := _mail_backend()) in _DEVELOPMENT_BACKENDS:
        yield Warning(
            f"Alerts by e-mail reach no recipient, because the e-mail backend is {backend}.",
            hint="Configure a backend that delivers, or remove COORDINATION['ALERTS']['EMAIL'].",
            id="concord.W190",
        )


def _mail_backend() -> str | None:
    if django.VERSION >= (6, 1) and django_settings.is_overridden("MAILERS"):
        backend: str | None = (
            getattr(django_settings, "MAILERS", {}).get("default", {}).get("BACKEND")
        )
        return backend
    # Django 6.1 deprecates the setting, and has already warned a project that sets it.
    with warnings.catch_warnings(action="ignore"):
        return django_settings.EMAIL_BACKEND
