"""Parses HTTP_PARTICIPANTS and HTTP_CALLERS of the COORDINATION setting."""

import re
from collections.abc import Mapping
from types import MappingProxyType
from urllib.parse import urlsplit

from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.validators import (
    SettingsError,
    by_node,
    duration,
    flag,
    items,
    keys,
    table,
    text,
    texts,
)
from coordination.kernel.settings.values import HttpCaller, HttpService
from coordination.kernel.urls import safe_repr

TIMEOUT_S = 5
SERVICE_KEYS = ("URL", "KEYS", "TIMEOUT", "CA", "PLAIN_HTTP")
CALLER_KEYS = ("KEYS", "PARTICIPANTS")
_URL = re.compile(r"[!-~]+")
_KEY_ID = re.compile(r"[!-~]{1,100}")
"""The valid ids of signing keys. An id is sent in an HTTP header, so it must need no escaping."""


def http_participants(raw: object, root: str) -> tuple[tuple[str, HttpService], ...]:
    """Parse HTTP_PARTICIPANTS into (participant name pattern, remote service) pairs, in order."""
    where = f"{root}['HTTP_PARTICIPANTS']"
    return tuple(
        (_pattern(key, where), _service(service, f"{where}[{safe_repr(key)}]"))
        for key, service in items(raw, where, what="name patterns")
    )


def http_callers(raw: object, root: str, *, own: str) -> Mapping[str, HttpCaller]:
    """Parse HTTP_CALLERS: the other services that may call this service's participants over HTTP.

    `own` is this service's node name, which must not be listed as a caller.
    """
    where = f"{root}['HTTP_CALLERS']"
    callers = by_node(raw, where, own=own)
    return MappingProxyType(
        {node: _caller(caller, f"{where}[{node!r}]") for node, caller in callers.items()}
    )


def _pattern(value: object, where: str) -> str:
    if not isinstance(value, str) or not value:
        raise SettingsError(
            f"{where}: a name pattern must be a non-empty str, not {short_repr(value)}."
        )
    return value


def _service(raw: object, where: str) -> HttpService:
    options = table(raw, where, SERVICE_KEYS)
    return HttpService(
        url=endpoint_url(options, where),
        keys=_keys(options, where),
        timeout_ms=duration(options, "TIMEOUT", TIMEOUT_S, where),
        ca=text(options, "CA", None, where) if "CA" in options else None,
    )


def _caller(raw: object, where: str) -> HttpCaller:
    options = table(raw, where, CALLER_KEYS)
    patterns = texts(options.get("PARTICIPANTS", ()), f"{where}['PARTICIPANTS']")
    if not patterns:
        raise SettingsError(
            f"{where}['PARTICIPANTS'] must be a list of name patterns, with at least one entry. "
            "They select the participants that the calling service may use."
        )
    return HttpCaller(keys=_keys(options, where), participants=patterns)


def _keys(options: Mapping[str, object], where: str) -> Mapping[str, str]:
    where = f"{where}['KEYS']"
    secrets_by_id = keys(options.get("KEYS"), where)
    for key in secrets_by_id:
        if _KEY_ID.fullmatch(key) is None:
            raise SettingsError(
                f"{where}: a key id is sent in a header, so it must be 1 to 100 printable ASCII "
                f"characters without spaces, not {short_repr(key, 40)}."
            )
    return secrets_by_id


def endpoint_url(options: Mapping[str, object], where: str) -> str:
    """Validate and return `options["URL"]`, the URL to which signed requests are sent.

    Error messages never include the URL, because it may contain a secret.
    """
    url = text(options, "URL", None, where)
    plain = flag(options, "PLAIN_HTTP", default=False, where=where)
    where = f"{where}['URL']"
    try:
        parts = urlsplit(url)
        valid = bool(parts.hostname) and parts.port != 0
    except ValueError:
        raise SettingsError(f"{where} is not a valid URL.") from None
    if _URL.fullmatch(url) is None or not valid or parts.scheme not in ("https", "http"):
        raise SettingsError(f"{where} must be an https:// URL whose host and path are ASCII.")
    if parts.username is not None or parts.fragment:
        # Do not quote the URL: its login may be a secret.
        raise SettingsError(f"{where} must contain no user, no password and no fragment.")
    if parts.scheme == "http" and not plain:
        raise SettingsError(
            f"{where} does not use https://. Requests are signed, but anyone on the network "
            "could read them. If the network is trusted, add 'PLAIN_HTTP': True to this entry."
        )
    return parts.scheme + url[len(parts.scheme) :]
