"""Encodes task arguments and results that Django accepts but queue messages and `jsonb` do not.

Examples are 64-bit integers, NaN, NUL characters and keys that are not strings. Such a value is
stored as JSON text in a dict with one reserved key, which marks it as encoded. Every other value is
stored as it is.
"""

import json
from typing import Any, Final

from coordination.kernel.json_values import DEPTH_MAX, INTEGER_MAX
from coordination.kernel.text_sanitizer import unstorable_reason
from coordination.security.encryption import JSON_MARKER

MARKER: Final = "concord:encoded"
FLOAT_MAX: Final = 1e16
"""Floats of this magnitude or more must be encoded: Python writes them with an exponent, and
`jsonb` then returns them as integers.
"""
_is_text: Final = str.__instancecheck__


def is_plain(value: Any, *, large_integers: bool = False) -> bool:
    """Return whether a task argument or result can be sent in a queue message without encoding.

    `value` must already have passed through Django's `normalize_json`. Pass `large_integers` if the
    value is only stored in `jsonb`, which preserves integers of any size.
    """
    texts: list[str] = []
    level = [value]
    # Level by level, because a call for each part would take twice as long.
    for _depth in range(2, DEPTH_MAX + 1):
        parts, level = level, []
        for part in parts:
            if isinstance(part, str):
                texts.append(part)
            elif isinstance(part, int):
                if abs(part) > INTEGER_MAX and not large_integers:
                    return False
            elif isinstance(part, float):
                if not abs(part) < FLOAT_MAX:  # also NaN
                    return False
            elif isinstance(part, dict):
                if MARKER in part or JSON_MARKER in part or not all(map(_is_text, part)):
                    return False
                texts += part
                level += part.values()
            elif part is not None:
                level += part
        if not level:
            return unstorable_reason("".join(texts)) is None
    return False


def encode(value: Any) -> Any:
    """Return a task argument or result in a form that every queue store preserves exactly.

    `value` must already have passed through Django's `normalize_json`. A value that needs encoding
    becomes JSON text in a dict with one reserved key, which marks it as encoded. Any other value is
    returned unchanged.
    """
    if is_plain(value):
        return value
    return {MARKER: json.dumps(_with_pairs(value), separators=(",", ":"))}


def decode(stored: Any) -> Any:
    """Return the value that `encode` was given."""
    if isinstance(stored, dict) and stored.keys() == {MARKER}:
        return json.loads(stored[MARKER], object_hook=lambda pairs: dict(pairs[""]))
    return stored


def _with_pairs(value: Any) -> Any:
    """Return `value` with each dict replaced by `{"": [[key, value], ...]}`.

    This preserves keys that are not strings, which JSON would turn into strings.
    """
    if isinstance(value, dict):
        return {"": [[key, _with_pairs(item)] for key, item in value.items()]}
    return [_with_pairs(item) for item in value] if isinstance(value, list) else value
