"""Converts between a message and the `payload` of its row."""

from collections.abc import Mapping

from coordination.celery_outbox.encryption_contexts import of_payload
from coordination.connections.celery.messages import EncodedMessage
from coordination.security.encryption import decrypt_bytes, encrypt_bytes


def to_payload(message: EncodedMessage, row_id: str) -> bytes:
    """Return what to store. The headers are encrypted too, because they quote the arguments."""
    return encrypt_bytes(message.dump(), of_payload(row_id))


def from_payload(payload: bytes | memoryview, row_id: str) -> EncodedMessage:
    """Return the stored message, whose body stays encoded. Raises DecryptionFailed."""
    return EncodedMessage.load(decrypt_bytes(bytes(payload), of_payload(row_id)))


def first_that_fit(sizes: Mapping[str, int], bytes_max: int) -> dict[str, int]:
    """Return the first rows whose payloads have `bytes_max` in all, or else the very first."""
    chosen: dict[str, int] = {}
    total = 0
    for row_id, size in sizes.items():
        total += size
        if chosen and total > bytes_max:
            break
        chosen[row_id] = size
    return chosen
