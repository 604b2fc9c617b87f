"""Converts stored messages and error texts to the current key, for `concord reencrypt`."""

from coordination.exceptions import DecryptionFailed
from coordination.queues.core import encrypted_formats
from coordination.queues.stores import message_encryption
from coordination.queues.stores.result_codes import LEASE_EXPIRED_ERROR, decode_error, encode_error
from coordination.security import encryption
from coordination.security.reencryption import ScannedBatch


class MessageRewrite:
    """Re-encrypts a stored message's headers, body and error text with the current key.

    This class saves nothing. The caller must save all the re-encrypted values of one stored record
    together, or none of them.

    The methods return a value unchanged if it needs no rewrite or cannot be decrypted.
    """

    def __init__(self, batch: ScannedBatch, queue: str, *, source: str = "") -> None:
        """Start re-encrypting a message of `queue`.

        `batch` collects the counts that `concord reencrypt` reports. For a dead letter, `source` is
        the queue in which the message failed, and to which it may be redriven.
        """
        self._batch = batch
        self._queues = message_encryption.binding(*filter(None, (queue, source)))
        self._key_id = encryption.current_key_id()
        self._old_keys: list[str | None] = []

    @property
    def has_changes(self) -> bool:
        """Whether any value was re-encrypted, so that the message must be saved."""
        return bool(self._old_keys)

    def message(self, id_: str, headers: str, body: str) -> tuple[str, str]:
        """Return the message's headers and body, re-encrypted with the current key."""
        clear, queues, old_key = (headers, body), self._queues, None
        if (stored := encrypted_formats.parse_body(body)) is not None:
            queues, old_key = stored.queues, encryption.key_id_of_text(stored.data)
            try:
                clear = message_encryption.decrypt_message(id_, stored)
            except DecryptionFailed:
                self._count_unreadable(old_key)
                return headers, body
        if not self._needs_rewrite(old_key):
            return headers, body
        if self._key_id is None:
            return clear
        return "{}", message_encryption.encrypt_message(self._key_id, id_, *clear, queues)

    def error(self, encoded: str) -> str:
        """Return the message's error text, re-encrypted with the current key.

        Both `encoded` and the result are a line of JSON, or empty.
        """
        text, exception, queues, old_key = decode_error(encoded), "", self._queues, None
        if (parsed := encrypted_formats.parse_error(text)) is not None:
            exception, stored = parsed
            queues, old_key = stored.queues, encryption.key_id_of_text(stored.data)
            try:
                text = message_encryption.decrypt_error(stored)
            except DecryptionFailed:
                self._count_unreadable(old_key)
                return encoded
        elif text in ("", LEASE_EXPIRED_ERROR) or text.startswith(DecryptionFailed.__name__):
            return encoded  # Concord's own texts hold no data
        if not self._needs_rewrite(old_key):
            return encoded
        return encode_error(
            message_encryption.encrypt_error(text, exception=exception, queues=queues)
        )

    def count(self, *, is_saved: bool) -> None:
        """Add the re-encrypted values to the batch's counts of values per encryption key.

        They count under the current key if the caller saved them, and otherwise under their old
        keys.
        """
        if is_saved:
            self._batch.rewritten += len(self._old_keys)
        self._batch.by_key.update(self._key_id if is_saved else each for each in self._old_keys)

    def _needs_rewrite(self, old_key: str | None) -> bool:
        if old_key == self._key_id:
            self._batch.by_key[old_key] += 1
            return False
        self._old_keys.append(old_key)
        return True

    def _count_unreadable(self, key_id: str | None) -> None:
        self._batch.unreadable += 1
        self._batch.by_key[key_id] += 1
