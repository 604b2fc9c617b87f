"""The keys and hashes that chain the audit log's entries. The stored format must never change.

An entry's *digest* is an HMAC of all its other columns. Its *seal* is a second HMAC, of the digest,
and is stored only in the head row, while the entry is the last. The next entry stores the SHA-256
of that seal in `previous`. Nothing in the table therefore reveals an earlier seal, which is needed
to make an earlier entry look like the last one.
"""

import hashlib
import hmac
import json
from collections.abc import Mapping
from typing import Any, Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.encoding import force_bytes

from coordination import conf

Entry = Mapping[str, Any]
"""An entry's columns as JSON values."""

HASHED_COLUMNS: Final = (
    *("number", "at", "status", "intent_id", "action", "object", "name", "actor", "entry_point"),
    *("address", "reason", "before", "after", "error", "source", "key_id", "previous"),
)


def keys() -> dict[str, bytes]:
    """Return the keys by id; the first hashes new entries. Empty if the project has no secret.

    A key that comes from SECRET_KEY has a fingerprint as its id. Every secret in AUDIT_KEYS is also
    known by its fingerprint, so that a former SECRET_KEY can be listed there.
    """
    named = {key_id: _derive(secret) for key_id, secret in conf.current().audit_keys.items()}
    derived = list(named.values()) or [_derive(secret) for secret in _django_secrets()]
    return named | {f"secret-key-{_mac(key, 'id')[:12]}": key for key in derived}


def digest(key: bytes, entry: Entry) -> str:
    """Return the HMAC of all the entry's columns except `digest`."""
    values = [entry[column] for column in HASHED_COLUMNS]
    return _mac(key, "entry " + json.dumps(values, sort_keys=True, separators=(",", ":")))


def seal(key: bytes, entry: Entry) -> str:
    """Return the value of the head row that marks this entry as the last."""
    return _mac(key, f"head {entry['digest']}")


def link(previous_seal: str) -> str:
    """Return the `previous` of the entry that follows this seal. The first entry follows ""."""
    return hashlib.sha256(previous_seal.encode()).hexdigest()


def anchor(entry: Entry) -> str:
    """Return "number:digest", which identifies the whole log up to this entry."""
    return f"{entry['number']}:{entry['digest']}"


def _django_secrets() -> list[str | bytes]:
    try:
        return [settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS]
    except ImproperlyConfigured:  # Django allows an empty SECRET_KEY until it is read
        return []


def _derive(secret: str | bytes) -> bytes:
    return hmac.digest(force_bytes(secret), b"coordination.audit", "sha256")


def _mac(key: bytes, text: str) -> str:
    return hmac.digest(key, text.encode(), "sha256").hex()
