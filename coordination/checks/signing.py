"""Checks of COORDINATION["SIGNING"]."""

from collections.abc import Iterator

from django.core.checks import CheckMessage, Warning, register  # noqa: A004

from coordination.checks.registration import TAG, with_settings
from coordination.kernel.settings.values import Settings

_REDIS_VISIBILITY_S = 3_600


@register(TAG)
@with_settings
def check_envelope_ttl(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if a signed task would expire before the broker redelivers it."""
    if not settings.signing:
        return
    from celery import current_app

    url = str(current_app.conf.broker_write_url)
    if not url.startswith(("redis", "sentinel", "sqs")):
        return
    options = current_app.conf.broker_transport_options or {}
    visibility_s = float(options.get("visibility_timeout") or _REDIS_VISIBILITY_S)
    if (ttl_s := settings.envelope_ttl_ms / 1000) < 2 * visibility_s:
        yield Warning(
            f"COORDINATION['ENVELOPE_TTL'] is {ttl_s:g} s, but the broker redelivers the task of a "
            f"killed worker only after {visibility_s:g} s. Its signature may then have expired, "
            "and the task would be rejected.",
            hint=f"Set ENVELOPE_TTL to at least {2 * visibility_s:g}, or lower visibility_timeout "
            "in CELERY_BROKER_TRANSPORT_OPTIONS.",
            id="concord.W202",
        )


@register(TAG, deploy=True)
@with_settings
def check_signing_on_deploy(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if the project has a broker and its workers run Concord's tasks without a signature."""
    from coordination.celery_support import routing

    if not routing.can_reach_workers():
        return
    if settings.signing is None:
        yield Warning(
            "The calls of Concord's Celery API are not signed, so any client of the broker can "
            "force a lock free, read a queue or run a participant.",
            hint="Set COORDINATION['SIGNING'].",
            id="concord.W200",
        )
    elif settings.signing.accepts_unsigned:
        yield Warning(
            "COORDINATION['SIGNING']['UNSIGNED'] is 'log', so workers still run unsigned calls.",
            hint="Set it to 'reject' once the workers no longer log unsigned messages.",
            id="concord.W201",
        )
