"""Converts values as Celery's JSON serializer does, so that UUIDs and dates keep their types."""

import json
from typing import Any

from kombu.utils import json as kombu_json


def to_plain(value: Any) -> Any:
    """Return the plain JSON values that Celery would send for `value`."""
    return json.loads(kombu_json.dumps(value, allow_nan=False))


def from_plain(plain: Any) -> Any:
    """Reverse `to_plain`."""
    return kombu_json.loads(json.dumps(plain))
