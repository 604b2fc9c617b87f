"""Converts between a message and the `payload` of its row."""

from coordination.connections.celery_messages import EncodedMessage
from coordination.security.encryption import decrypt_bytes, encrypt_bytes


def context_of(row_id: str) -> str:
    """Return the context that binds an encrypted payload to its row."""
    return f"celery message {row_id}"


def to_payload(message: EncodedMessage, row_id: str) -> bytes:
    """Return what to store. The headers are encrypted too, because they quote the arguments."""
    return encrypt_bytes(message.dump(), context_of(row_id))


def from_payload(payload: bytes | memoryview, row_id: str) -> EncodedMessage:
    """Return the stored message, whose body stays encoded. Raises DecryptionFailed."""
    return EncodedMessage.load(decrypt_bytes(bytes(payload), context_of(row_id)))
