"""The contexts that bind an encrypted value to its row."""

from uuid import UUID


def of_payload(row_id: str) -> str:
    """Return the context of a message's payload."""
    return f"celery message {row_id}"


def of_failure(row_id: str) -> str:
    """Return the context of a failed run's traceback."""
    return f"celery failure {row_id}"


def of_result(key: UUID) -> str:
    """Return the context of the result in an inbox record."""
    return f"celery result {key.hex}"
