"""Deployment checks of COORDINATION["SIGNING"]."""

from collections.abc import Iterator

from django.core.checks import CheckMessage, Warning, register  # noqa: A004

from coordination.celery_support import routing
from coordination.checks.registration import TAG, with_settings
from coordination.kernel.settings.values import Settings


@register(TAG, deploy=True)
@with_settings
def check_signing_on_deploy(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if the project has a broker and its workers run Concord's tasks without a signature."""
    if not routing.can_reach_workers():
        return
    if settings.signing is None:
        yield Warning(
            "Concord's Celery tasks are not signed, so any client of the broker can force a lock "
            "free, read a queue or run a participant.",
            hint="Set COORDINATION['SIGNING'].",
            id="concord.W200",
        )
    elif settings.signing.accepts_unsigned:
        yield Warning(
            "COORDINATION['SIGNING']['UNSIGNED'] is 'log', so workers still run unsigned tasks.",
            hint="Set it to 'reject' once the workers no longer log unsigned messages.",
            id="concord.W201",
        )
