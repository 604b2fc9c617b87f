"""Converts stored messages and error texts to the current key, for `concord reencrypt`."""

from coordination.exceptions import DecryptionFailed
from coordination.queues.core import encrypted_formats
from coordination.queues.stores import message_encryption
from coordination.queues.stores.result_codes import LEASE_EXPIRED_ERROR, decode_error, encode_error
from coordination.security import encryption
from coordination.security.reencryption import ScannedBatch
from coordination.security.value_visits import ValueRewrite


class MessageRewrite(ValueRewrite):
    """Re-encrypts a stored message's headers, body and error text with the current key."""

    def __init__(self, batch: ScannedBatch, queue: str, *, source: str = "") -> None:
        """Start re-encrypting a message of `queue`.

        `batch` collects the counts that `concord reencrypt` reports. For a dead letter, `source` is
        the queue in which the message failed, and to which it may be redriven.
        """
        super().__init__(batch)
        self._queues = message_encryption.binding(*filter(None, (queue, source)))

    def message(self, id_: str, headers: str, body: str) -> tuple[str, str]:
        """Return the message's headers and body, re-encrypted with the current key."""
        clear, queues, old_key = (headers, body), self._queues, None
        if (stored := encrypted_formats.parse_body(body)) is not None:
            queues, old_key = stored.queues, encryption.key_id_of_text(stored.data)
            try:
                clear = message_encryption.decrypt_message(id_, stored)
            except DecryptionFailed:
                self.count_unreadable(old_key)
                return headers, body
        if not self.needs_rewrite(old_key):
            return headers, body
        if self.key_id is None:
            return clear
        return "{}", message_encryption.encrypt_message(self.key_id, id_, *clear, queues)

    def error(self, encoded: str) -> str:
        """Return the message's error text, re-encrypted with the current key.

        Both `encoded` and the result are a line of JSON, or empty.
        """
        return rewrite_encoded_error(self, encoded, self._queues)


def rewrite_encoded_error(change: ValueRewrite, encoded: str, queues: str) -> str:
    """Like `rewrite_error`, for a line of JSON."""
    text = decode_error(encoded)
    return encoded if (new := rewrite_error(change, text, queues)) == text else encode_error(new)


def rewrite_error(change: ValueRewrite, stored: str, queues: str) -> str:
    """Return an error text with the current key. A clear one gets bound to `queues`."""
    text, exception, old_key = stored, "", None
    if (parsed := encrypted_formats.parse_error(stored)) is not None:
        exception, bound = parsed
        queues, old_key = bound.queues, encryption.key_id_of_text(bound.data)
        try:
            text = message_encryption.decrypt_error(bound)
        except DecryptionFailed:
            change.count_unreadable(old_key)
            return stored
    elif text in ("", LEASE_EXPIRED_ERROR) or text.startswith(DecryptionFailed.__name__):
        return stored  # Concord's own texts hold no data
    if not change.needs_rewrite(old_key):
        return stored
    return message_encryption.encrypt_error(text, exception=exception, queues=queues)
