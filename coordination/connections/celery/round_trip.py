"""Shows what a worker will get for a value that is sent with one of Celery's serializers."""

from typing import Any

from kombu import serialization


def round_trip(value: Any, serializer: str) -> Any:
    """Return a deep copy of `value`, made by encoding and decoding it."""
    content_type, encoding, data = serialization.dumps(value, serializer)
    return serialization.loads(data, content_type, encoding, accept=[content_type])
