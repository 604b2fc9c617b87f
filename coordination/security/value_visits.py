"""Counts and rewrites single stored values, for the scans of `concord reencrypt`."""

import json
from collections.abc import Callable
from typing import Any, TypeVar

from coordination.exceptions import DecryptionFailed
from coordination.security import encryption
from coordination.security.reencryption import ScannedBatch

T = TypeVar("T", bytes, str)
Replace = Callable[[T], T | None]
"""Stores a new value if the old one is unchanged, and returns the value that is stored now."""


def visit_bytes(
    batch: ScannedBatch, stored: bytes, context: str, replace: Replace[bytes] | None
) -> None:
    """Add the value `stored` to `batch`, which counts how many values use each encryption key.

    If `replace` is given and the value does not use the current key, first re-encrypt the value and
    call `replace` to save it.
    """
    key_id = encryption.key_id_of(stored)
    try:
        clear = encryption.decrypt_bytes(stored, context)
    except DecryptionFailed:
        batch.unreadable += 1
        replace = None
    if replace is not None and key_id != encryption.current_key_id():
        new = encryption.encrypt_bytes(clear, context)
        if (current := replace(new)) is None:
            return
        batch.rewritten += current == new
        key_id = encryption.key_id_of(current)
    batch.by_key[key_id] += 1


def visit_json_text(
    batch: ScannedBatch, stored: str, context: str, replace: Replace[str] | None
) -> None:
    """Record in `batch` which encryption key the JSON text `stored` uses.

    If `replace` is given and the text does not use the current key, first re-encrypt the text and
    call `replace` to save it.
    """
    key_id = None
    try:
        key_id = encryption.key_id_of(json.loads(stored))
        clear = clear_json_text(stored, context)
    except (DecryptionFailed, json.JSONDecodeError):
        batch.unreadable += 1
        replace = None
    if replace is not None and key_id != encryption.current_key_id():
        new = encryption.encrypt_json_text(clear, context)
        if (current := replace(new)) is None:
            return
        batch.rewritten += current == new
        key_id = encryption.key_id_of(json.loads(current))
    batch.by_key[key_id] += 1


def clear_json_text(stored: str, context: str) -> str:
    """Reverse `encrypt_json_text`. Raises DecryptionFailed."""
    value: Any = json.loads(stored) if encryption.JSON_MARKER in stored else None
    if encryption.key_id_of(value) is None:
        return stored
    return encryption.decrypt_text(str(value[encryption.JSON_MARKER]), context)
