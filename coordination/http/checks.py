"""System checks for HTTP_PARTICIPANTS and HTTP_CALLERS (`concord.E040` to `W043`)."""

from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from django.core.checks import CheckMessage, Error, Tags, Warning, register  # noqa: A004
from django.core.exceptions import ImproperlyConfigured
from django.urls import NoReverseMatch, reverse

from coordination import conf
from coordination.health.checks import TAG
from coordination.kernel.settings.values import Settings


@register(TAG)
def check_http(app_configs: object, **_: Any) -> list[CheckMessage]:
    """Run the system checks for participants that are called over HTTP.

    They check the CA certificate files, that the URLconf includes `coordination.http.urls` if
    HTTP_CALLERS is set, and that each caller's name patterns match a registered participant.
    """
    try:
        settings = conf.current()
    except ImproperlyConfigured:
        return []
    return [*_check_ca_files(settings), *_check_callers(settings)]


@register(TAG, Tags.security, deploy=True)
def check_plain_http(app_configs: object, **_: Any) -> list[CheckMessage]:
    """Warn about services that are called without TLS."""
    try:
        settings = conf.current()
    except ImproperlyConfigured:
        return []
    return [
        Warning(
            f"COORDINATION['HTTP_PARTICIPANTS'][{pattern!r}] is called without TLS.",
            hint="Use https://, or silence this check if the network is trusted.",
            id="concord.W043",
        )
        for pattern, service in settings.http_participants
        if service.url.startswith("http://")
    ]


def _check_ca_files(settings: Settings) -> Iterator[CheckMessage]:
    if conf.is_silenced("concord.E040.http"):
        return
    for pattern, service in settings.http_participants:
        if service.ca is not None and not Path(service.ca).is_file():
            yield Error(
                f"COORDINATION['HTTP_PARTICIPANTS'][{pattern!r}]['CA'] is not a file: "
                f"{service.ca}.",
                hint="Set CA to a PEM certificate file, or remove it to use the system's "
                "certificates.",
                id="concord.E040",
            )


def _check_callers(settings: Settings) -> Iterator[CheckMessage]:
    if not settings.http_callers:
        return
    try:
        reverse("concord_http:participants")
    except NoReverseMatch, ImproperlyConfigured:
        if not conf.is_silenced("concord.W041.http"):
            yield Warning(
                "COORDINATION['HTTP_CALLERS'] is set, but the URL for these callers is not "
                "configured.",
                hint="Include coordination.http.urls in the project's URLconf.",
                id="concord.W041",
            )
    yield from _check_patterns(settings)


def _check_patterns(settings: Settings) -> Iterator[CheckMessage]:
    from coordination.transactions.participants.registry import project_participants

    names = [one.name for one in project_participants()]
    for node, caller in settings.http_callers.items():
        for pattern in caller.participants:
            if not any(fnmatchcase(name, pattern) for name in names):
                yield Warning(
                    f"COORDINATION['HTTP_CALLERS'][{node!r}] allows {pattern!r}, which matches "
                    "no registered participant.",
                    hint="Register the participant in an installed app's participants.py, or "
                    "correct the pattern.",
                    id="concord.W042",
                )
