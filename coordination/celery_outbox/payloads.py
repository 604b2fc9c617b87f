"""Converts between a message and the `payload` of its row."""

from coordination.celery_outbox.encryption_contexts import of_payload
from coordination.connections.celery_messages import EncodedMessage
from coordination.security.encryption import decrypt_bytes, encrypt_bytes


def to_payload(message: EncodedMessage, row_id: str) -> bytes:
    """Return what to store. The headers are encrypted too, because they quote the arguments."""
    return encrypt_bytes(message.dump(), of_payload(row_id))


def from_payload(payload: bytes | memoryview, row_id: str) -> EncodedMessage:
    """Return the stored message, whose body stays encoded. Raises DecryptionFailed."""
    return EncodedMessage.load(decrypt_bytes(bytes(payload), of_payload(row_id)))
