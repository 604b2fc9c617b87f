"""Cleans text so that every store can hold it: no NUL characters and no lone surrogates."""

import json
from collections.abc import Collection

from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr

NOTE_LENGTH_MAX = 10_000
"""The maximum length of free text, such as an operator's reason. Longer text is truncated.

The limit exists because ZooKeeper drops the connection of a client that sends more than 1 MB at
once.
"""


def unstorable_reason(text: str) -> str | None:
    """Return the kind of character in `text` that a store would reject, or None."""
    if "\x00" in text:
        return "a NUL character, which PostgreSQL cannot store"
    if not text.isascii():
        try:
            text.encode()
        except UnicodeEncodeError:
            return "a lone surrogate, which is not text"
    return None


def storable(text: str) -> str:
    """Return `text` with NUL characters and lone surrogates replaced."""
    return text.replace("\x00", "\N{REPLACEMENT CHARACTER}").encode(errors="replace").decode()


def storable_json(text: str) -> str:
    """Return JSON text with NUL characters and lone surrogates replaced, as `jsonb` requires."""
    if "\\u" not in text:
        return text
    unescaped = json.dumps(json.loads(text), ensure_ascii=False)
    cleaned = unescaped.replace("\\u0000", "\N{REPLACEMENT CHARACTER}")
    return cleaned.encode(errors="replace").decode()


def note_text(value: object, *, what: str) -> str:
    """Return the user name or reason that an operator gave, as text that every store accepts.

    NUL characters and lone surrogates are replaced, not rejected, so that they cannot make the
    operator's action fail. Raises InvalidArgument if `value` is a collection or `str` fails on it.
    """
    return storable(bounded_text(value, what=what))


def bounded_text(value: object, *, what: str) -> str:
    """Return `str(value)`, cut to `NOTE_LENGTH_MAX` characters.

    Raises:
        InvalidArgument: the value is a collection, or `str` fails on it.
    """
    if isinstance(value, str):
        return value[:NOTE_LENGTH_MAX]
    error = InvalidArgument(f"{what} must be a str, not {short_repr(value)}.")
    if isinstance(value, Collection):
        raise error
    try:
        return str(value)[:NOTE_LENGTH_MAX]
    except ValueError:
        raise error from None
