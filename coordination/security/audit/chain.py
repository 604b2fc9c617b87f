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
    "number",
    "at",
    "status",
    "intent_id",
    "action",
    "object",
    "name",
    "actor",
    "entry_point",
    "address",
    "reason",
    "before",
    "after",
    "error",
    "source",
    "key_id",
    "previous",
)


def keys() -> dict[str, bytes]:
    """Return the audit log's HMAC keys by id. The first key is used for new entries.

    The keys are derived from AUDIT_KEYS, or else from SECRET_KEY and its fallbacks. Without any of
    these, the result is empty.

    A key from SECRET_KEY has no configured id, so its id is a fingerprint of the key. Each key from
    AUDIT_KEYS is returned under its fingerprint too, so that old entries can still be verified
    after a former SECRET_KEY is moved there.
    """
    named = {key_id: _derive(secret) for key_id, secret in conf.current().audit_keys.items()}
    derived = list(named.values()) or [_derive(secret) for secret in _django_secrets()]
    return named | {f"secret-key-{_mac(key, 'id')[:12]}": key for key in derived}


def digest(key: bytes, entry: Entry) -> str:
    """Return the HMAC of all the entry's columns except `digest`."""
    values = [entry[column] for column in HASHED_COLUMNS]
    return _mac(key, "entry " + json.dumps(values, sort_keys=True, separators=(",", ":")))


def seal(key: bytes, entry: Entry) -> str:
    """Return the entry's seal: the HMAC that `AuditHead` stores to prove that no entry follows."""
    return _mac(key, f"head {entry['digest']}")


def link(previous_seal: str) -> str:
    """Return a new entry's `previous` column: the hash of the preceding entry's `seal()`.

    For the log's first entry, `previous_seal` is "".
    """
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
