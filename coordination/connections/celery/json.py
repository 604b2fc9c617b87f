"""Converts values as Celery's JSON serializer does, so that UUIDs and dates keep their types."""

import json
from base64 import b64decode
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime, time
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from kombu.utils import json as kombu_json

_STANDARD_TYPES: Final[Mapping[str, Callable[[Any], Any]]] = {
    "base64": b64decode,
    "bytes": str.encode,
    "date": lambda text: datetime.fromisoformat(text).date(),
    "datetime": datetime.fromisoformat,
    "decimal": Decimal,
    "time": time.fromisoformat,
    "uuid": lambda fields: UUID(**fields),
}


def to_plain(value: Any) -> Any:
    """Return the plain JSON values that Celery would send for `value`."""
    return json.loads(kombu_json.dumps(value, allow_nan=False))


def from_plain(plain: Any) -> Any:
    """Reverse `to_plain`."""
    return kombu_json.loads(json.dumps(plain))


def parse_stored(text: bytes) -> Any:
    """Parse JSON with kombu's standard types. Raises ValueError.

    kombu's own parser would also run the decoders that a project has added with `register_type()`.
    Their values stay as they were encoded.
    """
    return json.loads(text, object_hook=_restore_standard_type)


def _restore_standard_type(fields: dict[str, Any]) -> Any:
    if fields.keys() == {"__type__", "__value__"}:
        with suppress(KeyError, TypeError, ValueError, AttributeError, ArithmeticError):
            return _STANDARD_TYPES[fields["__type__"]](fields["__value__"])
    return fields
