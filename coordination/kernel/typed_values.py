"""Stores UUID, Decimal, datetime, date and time values in JSON, and restores their types.

Plain JSON is stored unchanged. Any other value is wrapped in a dict (the envelope). Its "value"
holds the typed parts as strings, and its "types" says which parts they are::

    {"concord.format": 9007199254740993, "types": {"total": "decimal"}, "value": {"total": "1.50"}}

A caller's own dict can never be mistaken for an envelope, because it cannot contain the format
number 2^53+1: every release has rejected integers above 2^53-1, and no float equals 2^53+1.
"""

from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

FORMAT_KEY: Final = "concord.format"
FORMAT: Final = 2**53 + 1
_ENVELOPE_KEYS: Final = (FORMAT_KEY, "types", "value")

# A datetime is also a date, so it comes first.
_CODECS: Final[dict[str, tuple[type, Callable[[Any], str], Callable[[str], object]]]] = {
    "uuid": (UUID, UUID.__str__, UUID),
    "decimal": (Decimal, Decimal.__str__, Decimal),
    "datetime": (datetime, datetime.isoformat, datetime.fromisoformat),
    "date": (date, date.isoformat, date.fromisoformat),
    "time": (time, time.isoformat, time.fromisoformat),
}
TYPES: Final = tuple(type_ for type_, _, _ in _CODECS.values())


def wrap(value: Any) -> Any:
    """Convert a validated value to plain JSON values, from which `unwrap` restores its types.

    A value that contains a UUID, Decimal, datetime, date or time is wrapped in a dict (the
    envelope) that records those types.
    """
    plain, types = _separate_types(value)
    return {FORMAT_KEY: FORMAT, "types": types, "value": plain} if types else value


def unwrap(stored: Any) -> Any:
    """Restore the UUIDs, Decimals, dates and times in a value that `wrap` converted to JSON.

    `stored` is not modified. Keys that were later added to the wrapper dict, such as a trace header
    or the tenant, are kept in the result. A malformed wrapper dict, which only another program can
    write, is returned unchanged.
    """
    if type(stored) is not dict or stored.get(FORMAT_KEY) != FORMAT:
        return stored
    try:
        value = _restore_types(stored["value"], stored["types"])
        added = {key: item for key, item in stored.items() if key not in _ENVELOPE_KEYS}
        return added | value if added else value
    except ArithmeticError, AttributeError, LookupError, RecursionError, TypeError, ValueError:
        return stored


def without_types(stored: Any) -> Any:
    """Return the plain JSON value inside a result of `wrap`, discarding the type information.

    UUIDs, Decimals, dates and times remain strings.
    """
    return stored["value"] if type(stored) is dict and stored.get(FORMAT_KEY) == FORMAT else stored


def _separate_types(value: Any) -> tuple[Any, str | dict[str, Any] | None]:
    """Convert the UUIDs, Decimals, dates and times in a value to strings.

    Return the converted value, and a tree of the same shape that names their original types.
    """
    if isinstance(value, dict):
        parts = {key: _separate_types(item) for key, item in value.items()}
        plain: Any = {key: item for key, (item, _) in parts.items()}
    elif isinstance(value, list | tuple):
        parts = {str(index): _separate_types(item) for index, item in enumerate(value)}
        plain = [item for item, _ in parts.values()]
    else:
        for name, (type_, to_text, _) in _CODECS.items():
            if isinstance(value, type_):
                return to_text(value), name
        return value, None
    return plain, {key: types for key, (_, types) in parts.items() if types}


def _restore_types(value: Any, types: str | dict[str, Any]) -> Any:
    if isinstance(types, str):
        _, _, from_text = _CODECS[types]
        return from_text(value)
    restored = value.copy()
    for key, inner in types.items():
        step = int(key) if isinstance(value, list) else key
        restored[step] = _restore_types(value[step], inner)
    return restored
