"""Finds the values of secret keys in free text, such as `password=x` in an exception's message.

The text may be truncated or malformed, so it is scanned and not parsed. A value that never ends
extends to the end of the text. The scan takes linear time.
"""

import re
from collections.abc import Callable, Iterator
from typing import Final

_ASSIGNMENT: Final = re.compile(
    r"""
    (?: ["'] (?P<quoted> [^"'\\\n=:]{1,100}+ ) \\*+ ["']
      | \( (?P<columns> [\w", ]{1,200}+ ) \) (?==\()  # PostgreSQL's Key (a, b)=(1, 2)
      | (?<![\w-]) (?P<bare> [\w-]++ ) (?: \\*+ ["'] | [\])] )?+ (?!:\S)  # card:42 is a name
    ) [ \t]*+ (?P<sign> : | =[=>]? ) [ \t]*+
    """,
    re.VERBOSE,
)
_EXCEPTION_CLASS: Final = re.compile(r"[A-Z][A-Za-z0-9]*?[a-z][A-Z][A-Za-z0-9]*+")
_SEVERAL_WORDS: Final = re.compile(r"\S++ \S")
_HEADER: Final = re.compile("authorization|cookie", re.IGNORECASE)
_REST_OF_LINE: Final = re.compile(r"[^\r\n]*+")
_SCHEME: Final = re.compile(r"(?:(?:bearer|basic|token) ++)?", re.IGNORECASE)
_OPENING_QUOTE: Final = re.compile(r"""[bru]?(\\*+)(["'])""")
_QUOTE: Final = re.compile(r"""(?<!\\)(\\*+)(""|''|["'])""")
_BOUNDARY: Final = re.compile(
    r"""(?P<open>[(\[{<])|(?P<close>[)\]}>])|(?<!\\)(?P<escapes>\\*+)(?P<quote>["'])"""
    r"|\s|[,;](?!\w)|&(?=[\w.-]{1,100}=)"
)
_KEY_CHARS_MAX: Final = 200


def secret_spans(text: str, is_secret: Callable[[str], object]) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each value in `text` whose key is secret."""
    position = 0
    while found := _ASSIGNMENT.search(text, position):
        position = found.end()
        key = (found["quoted"] or found["columns"] or found["bare"])[-_KEY_CHARS_MAX:]
        names = key.replace('"', "").split(", ") if found["columns"] else (key,)
        if any(map(is_secret, names)) and not _starts_exception_message(found, key):
            start, position = _value_span(text, position, key, is_bare=found["bare"] is not None)
            if start < position:
                yield start, position


def _starts_exception_message(found: re.Match[str], key: str) -> bool:
    """Return whether a `Key: ` match is an exception's name, as in "CardDeclined: no funds"."""
    return bool(
        found["bare"]
        and found["sign"] == ":"
        and _EXCEPTION_CLASS.fullmatch(key)
        and _SEVERAL_WORDS.match(found.string, found.end())
    )


def _value_span(text: str, start: int, key: str, *, is_bare: bool) -> tuple[int, int]:
    if opening := _OPENING_QUOTE.match(text, start):
        return opening.end(), _closing_quote(text, opening.end(), opening[1], opening[2])[0]
    if is_bare and _HEADER.search(key):
        return start, _end_of(_REST_OF_LINE, text, start)
    return start, _unquoted_end(text, _end_of(_SCHEME, text, start))


def _end_of(pattern: re.Pattern[str], text: str, start: int) -> int:
    found = pattern.match(text, start)
    return found.end() if found else start


def _closing_quote(text: str, start: int, escapes: str, quote: str) -> tuple[int, int]:
    """Return the start and end in `text` of the closing quote of a quoted string.

    `quote` is the opening quote character. `escapes` holds the backslashes before it, which occur
    when JSON is nested in a JSON string. A doubled quote, as in SQL, does not close the string.
    """
    for found in _QUOTE.finditer(text, start):
        is_delimiter = len(found[1]) % (2 * len(escapes) + 2) == len(escapes)
        if found[2] == (quote if is_delimiter else quote * 2):
            return found.end() - len(escapes) - 1, found.end()
    return len(text), len(text)


def _unquoted_end(text: str, position: int) -> int:
    """Return the index in `text` at which the unquoted value at `position` ends.

    The value is a single word, or contains brackets, like `{...}` or `Decimal("1")`.
    """
    depth = 0
    while found := _BOUNDARY.search(text, position):
        position = found.end()
        if found["open"]:
            depth += 1
        elif depth and found["close"]:
            depth -= 1
        elif depth and found["quote"]:
            position = _closing_quote(text, position, found["escapes"], found["quote"])[1]
        elif not depth:
            following = text[position : position + 1]
            if not ((found["close"] or found["quote"]) and following.isalnum()):
                return found.start()
    return len(text)
