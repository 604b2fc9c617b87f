"""Converts between the error of a run and the `failure` of its row."""

import json
from typing import NamedTuple

from coordination.celery_outbox.encryption_contexts import of_failure
from coordination.security.encryption import decrypt_bytes, encrypt_bytes


class StoredFailure(NamedTuple):
    """A traceback, whose secrets are masked only for display."""

    traceback: str
    without_hidden: str = ""
    """The traceback without what `argsrepr` or `kwargsrepr` hides, if it quotes any of that."""


def to_column(failure: StoredFailure, row_id: str) -> bytes:
    """Return what to store."""
    return encrypt_bytes(json.dumps(failure, ensure_ascii=False).encode(), of_failure(row_id))


def from_column(stored: bytes | memoryview, row_id: str) -> StoredFailure:
    """Reverse `to_column`. Raises DecryptionFailed, TypeError or ValueError."""
    return StoredFailure(*json.loads(decrypt_bytes(bytes(stored), of_failure(row_id))))
