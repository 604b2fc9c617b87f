"""Validators for the values of COORDINATION and of a cache's OPTIONS.

Each validator accepts any unambiguous form of a value, such as a number that was read from the
environment as a string. It returns the normalized value, or raises SettingsError. `where` is the
value's path in the setting, for the error message.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from decimal import Decimal
from types import MappingProxyType

from coordination.exceptions import InvalidArgument
from coordination.kernel.durations import to_ms
from coordination.kernel.names import NODE_PATTERN
from coordination.kernel.signed_envelopes import SECRET_CHARS_MIN
from coordination.kernel.suggestions import unknown_message
from coordination.kernel.urls import safe_repr

_DIGITS = r"[0-9]{1,30}(?:_[0-9]{3}){0,9}"
_INTEGER = re.compile(rf"[+-]?{_DIGITS}")
_FRACTION = re.compile(rf"[+-]?(?:{_DIGITS}\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
_FLAGS = {
    **dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "off", "0"), False),
}
_NODE_CHARS_MAX = 16


class SettingsError(ValueError):
    """COORDINATION is invalid. The message names the key, the value and the rule."""


# Spellings


def single(value: object) -> object:
    """Unwrap a one-item list or tuple, which a stray comma in the settings can create.

    Return any other value unchanged.
    """
    return value[0] if isinstance(value, list | tuple) and len(value) == 1 else value


def is_blank(value: object) -> bool:
    """Return whether the value is a string that is empty or contains only whitespace.

    An unset environment variable often produces such a value.
    """
    return isinstance(value, str) and not value.strip()


def is_none(value: object) -> bool:
    """Return whether the value is None, or the string "none" or "null" in any case."""
    return value is None or (isinstance(value, str) and value.strip().lower() in ("none", "null"))


def optional(table: Mapping[str, object], key: str, default: object) -> object:
    """Return `table[key]`, or `default` if the key is missing or its value is a blank string.

    A one-item list or tuple is unwrapped first.
    """
    value = single(table.get(key, default))
    return default if is_blank(value) else value


def as_number(value: object) -> object:
    """Convert a numeric string or a Decimal to an int or float. Return other values unchanged."""
    if not isinstance(value, str | Decimal):
        return value
    digits = str(value).strip()
    if _INTEGER.fullmatch(digits):
        return int(digits)
    return float(digits) if _FRACTION.fullmatch(digits) else value


def as_flag(value: object) -> object:
    """Convert 0, 1 or a string such as "true", "yes" or "off" to a bool.

    Return other values unchanged.
    """
    if isinstance(value, str):
        return _FLAGS.get(value.strip().lower(), value)
    return bool(value) if isinstance(value, int) and value in (0, 1) else value


def match(value: object, known: Collection[str]) -> str | None:
    """Return the name in `known` that equals `value`, ignoring case and surrounding spaces.

    An exact match wins. Return None if no name matches, or if several do.
    """
    if not isinstance(value, str):
        return None
    word = value.strip()
    matches = {name for name in known if name == word}
    matches = matches or {name for name in known if name.casefold() == word.casefold()}
    return matches.pop() if len(matches) == 1 else None


# Dicts


def fold_keys(raw: Mapping[str, object], known: Sequence[str], where: str) -> dict[str, object]:
    """Return a copy of the dict in which keys that match a `known` key use that key's spelling.

    Matching ignores case and surrounding spaces. Other keys are kept unchanged. Raises
    SettingsError if two keys match the same known key.
    """
    folded: dict[str, object] = {}
    for typed, value in raw.items():
        key = match(typed, known) or typed
        if key in folded:
            raise SettingsError(f"{where} has the key {key!r} in two spellings. Remove one.")
        folded[key] = value
    return folded


def table(raw: object, where: str, known: Sequence[str]) -> Mapping[str, object]:
    """Validate a dict that has only `known` keys."""
    entries = single(raw)
    if not isinstance(entries, Mapping):
        raise SettingsError(f"{where} must be a dict, not {shape(raw)}.")
    for key in entries:
        choice("key", key, known, where)
    return fold_keys(entries, known, where)


def section(
    parent: Mapping[str, object], key: str, where: str, known: Sequence[str]
) -> Mapping[str, object]:
    """Validate the optional dict `parent[key]`, which has only `known` keys."""
    raw = optional(parent, key, None)
    return {} if raw is None else table(raw, f"{where}[{key!r}]", known)


def items(raw: object, where: str, *, what: str) -> list[tuple[object, object]]:
    """Return the (key, value) pairs of an optional setting whose keys the project chooses.

    The setting may be a dict or a list of pairs. None or a blank string gives no pairs.
    """
    if raw is None or is_blank(raw):
        return []
    if isinstance(entries := single(raw), Mapping):
        return list(entries.items())
    if isinstance(raw, list | tuple) and all(_is_row(pair, 2) for pair in raw):
        return [(key, value) for key, value in raw]
    raise SettingsError(f"{where} must be a dict of {what}, not a {type(raw).__name__}.")


def by_node(raw: object, where: str, *, own: str) -> dict[str, object]:
    """Validate an optional dict that is keyed by the node names of other services.

    `own` is this service's node name, which must not be a key.
    """
    entries: dict[str, object] = {}
    for key, value in items(raw, where, what="nodes"):
        name = node(key, where)
        if name == own:
            raise SettingsError(
                f"{where} names {own!r}, which is this node itself. List only other services."
            )
        if name in entries:
            raise SettingsError(f"{where} names {name!r} twice. Remove one entry.")
        entries[name] = value
    return entries


def keys(raw: object, where: str) -> Mapping[str, str]:
    """Validate a dict of signing secrets by key id. The first entry is used for signing."""
    # No message may show a secret.
    if not isinstance(raw, Mapping) or not raw:
        raise SettingsError(f"{where} must be a dict with at least one key id and its secret.")
    secrets: dict[str, str] = {}
    for typed, value in raw.items():
        key = str(typed) if type(typed) is int else typed
        if not isinstance(key, str) or not key.isprintable() or not key:
            raise SettingsError(f"{where}: a key id must be printable text, not {safe_repr(key)}.")
        secrets[key] = secret(value, f"{where}[{safe_repr(key)}]")
    return MappingProxyType(secrets)


# Lists


def texts(raw: object, where: str) -> tuple[str, ...]:
    """Validate an optional list or set of strings, or one string with commas between them."""
    parts = raw.split(",") if isinstance(raw, str) else () if raw is None else raw
    is_set = isinstance(parts, set | frozenset)
    if not isinstance(parts, list | tuple | set | frozenset) or not all(
        isinstance(part, str) for part in parts
    ):
        raise SettingsError(f"{where} must be a list of str, not {safe_repr(raw)}.")
    words = [part.strip() for part in parts]
    return tuple(filter(None, sorted(words) if is_set else words))


def tuples(raw: object, where: str, size: int) -> list[tuple[str, tuple[str, ...]]]:
    """Validate an optional list of tuples, each of which must have `size` strings.

    Return (path, tuple) pairs, where the path locates the tuple in the settings for error messages.
    """
    if raw is None or is_blank(raw):
        return []
    if isinstance(raw, set | frozenset) and len(raw) > 1:
        raise SettingsError(
            f"{where} is a set, which has no order, but its entries are tried in order and the "
            "first match wins. Use a list."
        )
    if not isinstance(raw, list | tuple | set | frozenset):
        raise SettingsError(f"{where} must be a list of tuples or a dict, not {safe_repr(raw)}.")
    # `(("a", "b"))` is one tuple, not a tuple of tuples.
    is_one = isinstance(raw, tuple) and _is_row(raw, size) and isinstance(raw[0], str)
    entries = []
    for index, item in enumerate([raw] if is_one else raw):
        if not _is_row(item, size) or not all(isinstance(part, str) for part in item):
            raise SettingsError(
                f"{where}[{index}] must be {size} strings in a tuple, not {safe_repr(item)}."
            )
        entries.append((f"{where}[{index}]", tuple(item)))
    return entries


def _is_row(value: object, size: int) -> bool:
    return isinstance(value, list | tuple) and len(value) == size


# Single values


def choice(what: str, value: object, known: Collection[str], where: str) -> str:
    """Return the name in `known` that matches `value`, ignoring case and surrounding spaces.

    Otherwise raise SettingsError, which suggests the closest name.
    """
    name = match(single(value), known)
    if name is None:
        raise SettingsError(f"{where}: {unknown_message(what, value, set(known))}")
    return name


def text(table: Mapping[str, object], key: str, default: str | None, where: str) -> str:
    """Return the string or path `table[key]` as text without surrounding whitespace.

    If `default` is None, the key is required. A blank string is an error, because falling back to
    the default could silently change where data is stored.
    """
    if key not in table and default is None:
        raise SettingsError(f"{where}[{key!r}] is needed.")
    value = single(table.get(key, default))
    value = value.__fspath__() if hasattr(value, "__fspath__") else value
    if not isinstance(value, str):
        raise SettingsError(f"{where}[{key!r}] must be a str, not {shape(value)}.")
    if is_blank(value):
        raise SettingsError(
            f"{where}[{key!r}] is empty. If it comes from an environment variable, set that "
            "variable."
        )
    return value.strip()


def dotted_path(table: Mapping[str, object], key: str, default: str | None, where: str) -> str:
    """Return `table[key]`, which names a class or function, as a dotted path.

    The setting may be the dotted path, or the class or function itself.
    """
    value = optional(table, key, default)
    if callable(value) and hasattr(value, "__qualname__"):
        return f"{value.__module__}.{value.__qualname__}"
    return text(table if value is None else {key: value}, key, None, where)


def secret(value: object, where: str) -> str:
    """Return `value` if it is a string of at least `SECRET_CHARS_MIN` characters, else raise."""
    if not isinstance(value, str) or len(value) < SECRET_CHARS_MIN:
        raise SettingsError(f"{where} must be a secret of at least {SECRET_CHARS_MIN} characters.")
    return value


def node(value: object, where: str) -> str:
    """Validate and return a node name, which identifies one service that uses Concord."""
    name = single(value)
    name = name.strip() if isinstance(name, str) else None
    if name is not None and NODE_PATTERN.fullmatch(name):
        return name
    cause = ""
    if name is not None and NODE_PATTERN.fullmatch(name.lower()):
        cause = f" Queue names are case-sensitive, so write {name.lower()!r}."
    elif name is not None and len(name) > _NODE_CHARS_MAX:
        cause = f" It has {len(name)} characters, and is part of every transaction id. Shorten it."
    raise SettingsError(
        f"{where}: a node name must have 1 to {_NODE_CHARS_MAX} characters from a-z, 0-9, '_' and "
        f"'-', and start with a letter or digit. {safe_repr(value)} is not a valid node "
        f"name.{cause}"
    )


def duration(
    table: Mapping[str, object], key: str, default_s: float, where: str, *, zero: bool = False
) -> int:
    """Read the setting `table[key]`, given as seconds or a timedelta, and return milliseconds."""
    value = as_number(optional(table, key, default_s))
    if isinstance(value, str):
        raise SettingsError(
            f"{where}[{key!r}] must be seconds or a timedelta, not {safe_repr(value)}. Write a "
            "number without a unit or a comma, such as 30 or 0.5."
        )
    if isinstance(value, Collection):
        raise SettingsError(f"{where}[{key!r}] must be seconds or a timedelta, not {shape(value)}.")
    try:
        return to_ms(value, what=f"{where}[{key!r}]", zero=zero)
    except InvalidArgument as error:
        raise SettingsError(str(error)) from None


def count(
    table: Mapping[str, object], key: str, default: int, where: str, *, minimum: int = 1
) -> int:
    """Return the setting `table[key]`, which must be an integer of at least `minimum`."""
    typed = optional(table, key, default)
    value = as_number(typed)
    # "1.000" is a thousand in many countries.
    is_ambiguous = isinstance(typed, str) and "." in typed
    if isinstance(value, float) and value.is_integer() and not is_ambiguous:
        value = int(value)
    if not isinstance(value, int) or isinstance(value, bool) or value < minimum:
        is_text = isinstance(typed, str) and not isinstance(value, int)
        raise SettingsError(
            f"{where}[{key!r}] must be an int of at least {minimum}, not {safe_repr(typed)}."
            + (" Write only digits, without a unit or separators." if is_text else "")
        )
    return value


def flag(table: Mapping[str, object], key: str, *, default: bool, where: str) -> bool:
    """Return the setting `table[key]` as a bool, or `default` if it is missing or blank."""
    value = as_flag(optional(table, key, default))
    if not isinstance(value, bool):
        raise SettingsError(
            f"{where}[{key!r}] must be True or False (or yes, no, on, off, 1 or 0), not "
            f"{safe_repr(value)}."
        )
    return value


def shape(value: object) -> str:
    """Describe a setting's value for an error message that says it has the wrong type.

    For a list or tuple only the type is given, because its items may include a password.
    """
    return f"a {type(value).__name__}" if isinstance(value, list | tuple) else safe_repr(value)
