"""Parses COORDINATION["ALERTS"]. Error messages never include a secret or a URL."""

import re
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import urlsplit

from coordination.kernel.settings.http import endpoint_url
from coordination.kernel.settings.validators import (
    SettingsError,
    count,
    duration,
    optional,
    section,
    table,
    text,
    texts,
)
from coordination.kernel.settings.values import AlertSettings, EmailSettings, WebhookSettings
from coordination.kernel.urls import safe_repr

KEYS = ("WEBHOOK", "EMAIL", "DASHBOARD_URL", "TIMEOUT", "MAX_ATTEMPTS")
WEBHOOK_KEYS = ("URL", "SECRET", "CA", "PLAIN_HTTP")
EMAIL_KEYS = ("TO", "FROM")
_SECRET_PREFIX = "whsec_"  # noqa: S105
_SECRET_BYTES_MIN = 24
_MAILBOX = r'[^\s@<>,;:"]+@[^\s@<>,;:"]+'
_ADDRESS = re.compile(rf'{_MAILBOX}|(?:[^\r\n@<>,;:"]*|"[^\r\n"]*" *)<{_MAILBOX}>')


def parse_alerts(top: Mapping[str, object], root: str) -> AlertSettings:
    """Parse COORDINATION["ALERTS"]. If it is missing, webhook and e-mail alerts are both off."""
    options, where = section(top, "ALERTS", root, KEYS), f"{root}['ALERTS']"
    return AlertSettings(
        webhook=_webhook(optional(options, "WEBHOOK", None), f"{where}['WEBHOOK']"),
        email=_email(optional(options, "EMAIL", None), f"{where}['EMAIL']"),
        dashboard_url=_dashboard_url(options, where),
        timeout_ms=duration(options, "TIMEOUT", 10, where),
        max_attempts=count(options, "MAX_ATTEMPTS", 50, where),
    )


def _webhook(raw: object, where: str) -> WebhookSettings | None:
    if raw is None:
        return None
    if not isinstance(raw, Mapping):
        raise SettingsError(f"{where} must be a dict with the keys 'URL' and 'SECRET'.")
    options = table(raw, where, WEBHOOK_KEYS)
    typed = options.get("SECRET")
    secrets = typed.split(",") if isinstance(typed, str) else typed
    if not isinstance(secrets, list | tuple) or not secrets:
        secrets = [None]
    return WebhookSettings(
        url=endpoint_url(options, where),
        keys=tuple(_signing_key(secret, f"{where}['SECRET']") for secret in secrets),
        ca=text(options, "CA", None, where) if "CA" in options else None,
    )


def _signing_key(secret: object, where: str) -> bytes:
    key = b""
    if isinstance(secret, str) and secret.strip().startswith(_SECRET_PREFIX):
        encoded = secret.strip().removeprefix(_SECRET_PREFIX)
        with suppress(ValueError):
            key = b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
    if len(key) < _SECRET_BYTES_MIN:
        raise SettingsError(
            f"{where} must be {_SECRET_PREFIX!r} followed by at least {_SECRET_BYTES_MIN} random "
            f"bytes in base64. Generate it with: echo {_SECRET_PREFIX}$(openssl rand -base64 32)"
        )
    return key


def _email(raw: object, where: str) -> EmailSettings | None:
    if raw is None:
        return None
    options = table(raw, where, EMAIL_KEYS) if isinstance(raw, Mapping) else {"TO": raw}
    recipients = texts(options.get("TO"), f"{where}['TO']")
    if not recipients:
        raise SettingsError(
            f"{where}['TO'] must list at least one address. To send no e-mail, remove 'EMAIL'."
        )
    sender = optional(options, "FROM", None)
    return EmailSettings(
        recipients=tuple(_address(each, f"{where}['TO']") for each in recipients),
        sender=None if sender is None else _address(sender, f"{where}['FROM']"),
    )


def _address(value: object, where: str) -> str:
    if not isinstance(value, str) or _ADDRESS.fullmatch(value.strip()) is None:
        raise SettingsError(
            f"{where}: {safe_repr(value)} is not an e-mail address. Write 'ops@example.com' or "
            "'On call <ops@example.com>'."
        )
    return value.strip()


def _dashboard_url(options: Mapping[str, object], where: str) -> str | None:
    if optional(options, "DASHBOARD_URL", None) is None:
        return None
    url = text(options, "DASHBOARD_URL", None, where)
    with suppress(ValueError):
        parts = urlsplit(url)
        is_web = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
        if is_web and parts.username is None and not re.search(r"[\s?#]", url):
            return url.rstrip("/") + "/"
    raise SettingsError(
        f"{where}['DASHBOARD_URL'] must be an http:// or https:// URL without a login, query or "
        "fragment, such as 'https://example.com/concord/'."
    )
