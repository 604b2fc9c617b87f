"""Converts between the error of a run and the `failure` of its row."""

import json
from typing import Any, NamedTuple, Self

from coordination.celery_outbox.encryption_contexts import of_failure
from coordination.security.encryption import current_key_id, decrypt_bytes, encrypt_bytes
from coordination.security.quoted_secrets import Secrets
from coordination.security.tracebacks import redact_traceback


class StoredFailure(NamedTuple):
    """A traceback. Only under ENCRYPTION does it keep its secrets, for an operator to reveal."""

    traceback: str
    without_hidden: str = ""
    """The traceback without the task's hidden values, if it quotes any."""
    is_searched: bool = False
    """Whether it was searched for all hidden values. Release 0.9 knew only those of `argsrepr`."""
    arguments: list[Any] | None = None
    """The masked args and kwargs, if the payload was deleted for its secrets."""

    def without(self, secrets: Secrets) -> Self:
        """Return the failure with these secrets hidden, or removed if it is stored in clear."""
        masked = secrets.mask(self.without_hidden or self.traceback)
        if current_key_id() is None:
            return self._replace(traceback=redact_traceback(masked), without_hidden="")
        return self._replace(without_hidden="" if masked == self.traceback else masked)


def to_column(failure: StoredFailure, row_id: str) -> bytes:
    """Return what to store."""
    data = json.dumps(failure, ensure_ascii=False).encode(errors="backslashreplace")
    return encrypt_bytes(data, of_failure(row_id))


def from_column(stored: bytes | memoryview, row_id: str) -> StoredFailure:
    """Reverse `to_column`. Raises DecryptionFailed, TypeError or ValueError."""
    return StoredFailure(*json.loads(decrypt_bytes(bytes(stored), of_failure(row_id))))
