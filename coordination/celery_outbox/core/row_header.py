"""The header with which a message names its row."""

import json
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple

HEADER: Final = "concord_row"
_ID: Final = re.compile(r"[0-9a-f]{32}")


class RowHeader(NamedTuple):
    """One published copy of a message."""

    node: str
    using: str
    id: str
    copy_id: str
    """Differs for each publish, but not when the broker delivers a message again."""


def encode(row: RowHeader, headers: Mapping[str, Any]) -> str:
    """Return the header's value for a message that has these other headers."""
    return json.dumps([*row, _identity(headers)], separators=(",", ":"))


def decode(headers: Mapping[str, Any]) -> RowHeader | None:
    """Return the row that a message names, or None if it has none.

    A worker without the outbox copies the header to a retry, which must not pass for the original.
    """
    value = headers.get(HEADER)
    return _parse(value, _identity(headers)) if isinstance(value, str | bytes) else None


@lru_cache(maxsize=4_096)  # a worker reads each header several times
def _parse(value: str | bytes, expected_identity: str) -> RowHeader | None:
    try:
        node, using, id_, copy_id, identity = map(str, json.loads(value))
    except TypeError, ValueError:
        return None
    if identity != expected_identity or not _ID.fullmatch(id_) or not _ID.fullmatch(copy_id):
        return None
    return RowHeader(node, using, id_, copy_id)


def _identity(headers: Mapping[str, Any]) -> str:
    return f"{headers.get('id')} {headers.get('retries') or 0}"
