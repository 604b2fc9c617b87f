"""Cleans text for the stores, which reject some characters, and for terminals, logs and alerts."""

import json
import unicodedata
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


def printable(text: str) -> str:
    r"""Return `text` as one line, with escapes such as `\n` and `\x1b` for its control characters.

    Celery accepts any name for a task or a queue. Unescaped, such a name could forge a line of
    output, reverse its direction, or send commands to the terminal.
    """
    if text.isprintable():
        return text
    return "".join(char if _is_harmless(char) else ascii(char)[1:-1] for char in text)


def _is_harmless(char: str) -> bool:
    # Translations have no-break spaces, which Python does not count as printable.
    return char.isprintable() or unicodedata.category(char) == "Zs"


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
