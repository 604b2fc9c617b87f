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


def is_plain(value: Any, *, large_integers: bool = False, depth: int = 2) -> bool:
    """Return whether a task argument or result can be sent in a queue message without encoding.

    `value` must already have passed through Django's `normalize_json`. Pass `large_integers` if the
    value is only stored in `jsonb`, which preserves integers of any size.
    """
    if depth > DEPTH_MAX:
        return False
    if isinstance(value, str):
        return unstorable_reason(value) is None
    if isinstance(value, float):
        return abs(value) < FLOAT_MAX
    if isinstance(value, int):
        return large_integers or abs(value) <= INTEGER_MAX
    if isinstance(value, dict):
        if MARKER in value or JSON_MARKER in value:
            return False
        if not all(isinstance(key, str) for key in value):
            return False
        value = [*value, *value.values()]
    return value is None or all(
        is_plain(item, large_integers=large_integers, depth=depth + 1) for item in value
    )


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
