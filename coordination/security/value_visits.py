"""Counts and rewrites single stored values, for the scans of `concord reencrypt`."""

import json
import re
from collections.abc import Callable
from typing import Any

from coordination.exceptions import DecryptionFailed
from coordination.security import encryption
from coordination.security.reencryption import ScannedBatch

type Replace[T: (bytes, str)] = Callable[[T], T | None]
"""Stores a new value if the old one is unchanged, and returns the value that is stored now."""
_INNER_KEY_ID = re.compile(rf'{encryption.JSON_MARKER}\\*": ?\\*"\d+:([\w.-]+):')
"""Finds the keys of ciphertexts inside a value, as in a chain with one of Concord's own tasks.

Such a ciphertext may be signed, so it is counted but not rewritten.
"""


class ValueRewrite:
    """Converts the values of one stored record to the current key, and counts them in `batch`.

    The caller saves all converted values together or none of them, and then calls `count`. A value
    is returned unchanged if it needs no rewrite or cannot be decrypted.
    """

    def __init__(self, batch: ScannedBatch, *, will_save: bool = False) -> None:
        self.batch, self.will_save = batch, will_save
        self.key_id = encryption.current_key_id()
        self.removed = 0
        """How many clear values were taken out instead of being encrypted."""
        self._old_keys: list[str | None] = []

    @property
    def has_changes(self) -> bool:
        """Whether the record must be saved."""
        return bool(self._old_keys or self.removed)

    def json(self, stored: Any, context: str) -> Any:
        """Convert a result of `encrypt_json`."""
        old_key = encryption.key_id_of(stored)
        try:
            value = encryption.decrypt_json(stored, context)
        except DecryptionFailed:
            self.count_unreadable(old_key)
            return stored
        self.batch.by_key.update(_INNER_KEY_ID.findall(json.dumps(value)))
        return encryption.encrypt_json(value, context) if self.needs_rewrite(old_key) else stored

    def needs_rewrite(self, old_key: str | None) -> bool:
        """Note a value that has the key `old_key`, and return whether it must be converted."""
        if old_key == self.key_id:
            self.batch.by_key[old_key] += 1
            return False
        self._old_keys.append(old_key)
        return True

    def count_unreadable(self, key_id: str | None) -> None:
        """Count a value that cannot be decrypted."""
        self.batch.unreadable += 1
        self.batch.by_key[key_id] += 1

    def count(self, *, is_saved: bool) -> None:
        """Count the converted values under the current key if saved, else under their old keys."""
        if is_saved:
            self.batch.rewritten += len(self._old_keys) + self.removed
            self.batch.by_key.update(self.key_id for _ in self._old_keys)
        else:
            self.batch.by_key.update([*self._old_keys, *[None] * self.removed])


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
    except DecryptionFailed, json.JSONDecodeError:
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
