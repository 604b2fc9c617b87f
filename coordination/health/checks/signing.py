"""Checks of COORDINATION["SIGNING"]."""

from collections.abc import Iterator

from django.core.checks import CheckMessage, Error, Warning, register  # noqa: A004

from coordination.health.checks.registration import TAG, with_settings
from coordination.kernel.settings.values import Settings


@register(TAG)
@with_settings
def check_signing_key(settings: Settings) -> Iterator[CheckMessage]:
    """Report an error if participants run in workers, but nothing can sign their messages."""
    if not settings.participants:
        return
    from coordination.base.celery_api import routing, signing_keys

    if routing.can_reach_workers() and not signing_keys.own_keys():
        yield Error(signing_keys.NO_KEY, id="concord.E203")


@register(TAG, deploy=True)
@with_settings
def check_signing_on_deploy(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if workers run Concord's tasks without a signature."""
    if settings.signing.accepts_unsigned:
        yield Warning(
            "COORDINATION['SIGNING']['UNSIGNED'] is 'log', so workers still run unsigned calls.",
            hint="Remove it once the workers no longer log unsigned messages.",
            id="concord.W201",
        )
