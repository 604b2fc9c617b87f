"""Checks of COORDINATION as a whole, and of the cache backends in CACHES."""

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from typing import Any

from django.conf import settings as django_settings
from django.core.checks import CheckMessage, Error, Tags, Warning, register  # noqa: A004
from django.core.exceptions import ImproperlyConfigured

from coordination import conf, failpoints
from coordination.connections.backend_settings import cache_aliases
from coordination.health.checks.capabilities import register_capability_check
from coordination.health.checks.registration import TAG, with_settings
from coordination.kernel.settings import ambiguities
from coordination.kernel.settings.parser import KEYS
from coordination.kernel.settings.validators import match
from coordination.kernel.settings.values import (
    Settings,
)


@register(TAG)
def check_settings(app_configs: object, **_: Any) -> list[CheckMessage]:
    """Check that COORDINATION is valid (E001)."""
    try:
        conf.current()
    except ImproperlyConfigured as error:
        return [Error(str(error), id="concord.E001")]
    return []


@register(TAG)
@with_settings
def check_misnamed_settings(settings: Settings) -> Iterator[CheckMessage]:
    """Report Concord's options that are set outside the COORDINATION dict and so are ignored."""
    for name in filter(str.isupper, dir(django_settings)):
        prefix, _, key = name.partition("_")
        if prefix in ("CONCORD", "COORDINATION") and key in KEYS and key not in settings.given:
            yield Error(
                f"The setting {name} has no effect: Concord reads only the dict COORDINATION.",
                hint=f"Write COORDINATION = {{{key!r}: …}}.",
                id="concord.E020",
            )
        elif ignored := _ignored_keys(name, settings):
            yield Error(
                f"The setting {name} has no effect: Concord reads only COORDINATION, so it "
                f"ignores {', '.join(ignored)}.",
                hint=f"Rename {name} to COORDINATION, or move these keys there. If "
                f"{name} is your project's own setting, silence this check.",
                id="concord.E020",
            )


def _ignored_keys(name: str, settings: Settings) -> list[str]:
    """Return the Concord options that were put in the setting `name` instead of COORDINATION.

    Only a dict setting whose name resembles CONCORD or COORDINATION is examined.
    """
    stem = re.sub(r"^DJANGO_|_(?:SETTINGS|CONFIG|OPTIONS)$", "", name)
    if not get_close_matches(stem, ("CONCORD", "COORDINATION"), cutoff=0.85):
        return []
    value = getattr(django_settings, name)
    keys = {match(key, KEYS) for key in value} if isinstance(value, Mapping) else set()
    return sorted(key for key in keys - settings.given if key is not None)


@register(TAG)
@with_settings
def check_ambiguous_values(settings: Settings) -> Iterator[CheckMessage]:
    """Warn about valid values that probably do not mean what was intended (W021)."""
    for message in ambiguities.in_settings(settings):
        yield Warning(message, hint=ambiguities.HINT, id="concord.W021")


@register(TAG, Tags.security, deploy=True)
@with_settings
def check_no_failpoints(settings: Settings) -> Iterator[CheckMessage]:
    """Check that failpoints, which can kill this process, are off in production (E013)."""
    if settings.failpoints or failpoints.enabled():
        yield Error(
            f"Failpoints are enabled by COORDINATION['FAILPOINTS'] or {failpoints.ENVIRONMENT}.",
            hint="Failpoints are for fault tests only. Remove both in production.",
            id="concord.E013",
        )


@register(TAG)
def check_caches(app_configs: object, **_: Any) -> list[CheckMessage]:
    """Check the configuration of Concord's backends in `CACHES` (E050 to E055)."""
    checks = _cache_checks()
    return list(checks.check_caches(django_settings.CACHES)) if checks else []


@register(TAG)
def check_cache_sources(app_configs: object, **_: Any) -> list[CheckMessage]:
    """Check that each write-back cache has a valid SOURCE (E060)."""
    return checks.check_sources(app_configs) if (checks := _cache_checks()) else []


@register_capability_check(TAG, Tags.database)
def check_cache_journals(app_configs: object, **options: Any) -> list[CheckMessage]:
    """Check that Redis can provide each write-back cache's DURABILITY (E160)."""
    return checks.check_journals(app_configs, **options) if (checks := _cache_checks()) else []


def _cache_checks() -> Any:
    """Import the cache checks, which load redis-py, only if CACHES has a Concord backend."""
    if not cache_aliases():
        return None
    from coordination.caches import checks

    return checks
