"""Separates SQL's code from its comments and strings, by the rules of the database's vendor.

The rules are those of each server's default settings, such as `standard_conforming_strings`.
A comment, string or name that lacks its end, as in a truncated query, extends to the text's end.
"""

import re
from typing import Final, NamedTuple

POSTGRESQL: Final = "postgresql"


class SplitSql(NamedTuple):
    code: str
    """The text with a space for each comment, `''` for each string, and `"word"` for each name
    in quotes. An underscore replaces each character of such a name that is no part of a word.
    """
    strings: list[str]
    """The contents of the strings."""


class _Dialect(NamedTuple):
    plain: re.Pattern[str]
    """Matches the code up to the next piece that needs a change. That is all of most statements."""
    special: re.Pattern[str]
    """Matches that piece. The name of its last group tells its kind."""


def _dialect(*, plain: str, special: str) -> _Dialect:
    return _Dialect(
        plain=re.compile(rf"(?: {plain} )*", re.VERBOSE),
        special=re.compile(rf"{special} | (?P<code> . )", re.VERBOSE | re.DOTALL),
    )


_IN_NAME = r"[\w$\x80-\U0010ffff]"
_TAG = r"(?: [A-Za-z_\x80-\U0010ffff] [\w\x80-\U0010ffff]* )?"
_STRING = r"' (?P<string> (?: [^']+ | '' )* ) '?"
_ESCAPED = r"(?: [^'\\]+ | \\.? | '' )*"
_NAME = r'" (?P<name> (?: [^"]+ | "" )* ) "?'
_BACKTICKS = r"` (?P<backticks> (?: [^`]+ | `` )* ) `?"
# PostgreSQL joins two strings that only a line break separates, and the second keeps the escapes.
_JOINT = r"' [ \t\f]* (?: --[^\n\r]* )? [\n\r] (?: [ \t\f\n\r] | --[^\n\r]*[\n\r] )* '"

_DIALECTS: Final = {
    POSTGRESQL: _dialect(
        plain=rf"""[^-/'"$]+ | "\w+"(?!") | -(?!-) | /(?!\*) | (?<={_IN_NAME})\$""",
        special=rf"""
              (?P<comment> --[^\n\r]* )
            | (?P<nested_comment> /\* )
            | (?<=[eE]) (?<!{_IN_NAME}[eE])
              ' (?P<escaped> {_ESCAPED} (?: {_JOINT} {_ESCAPED} )* ) '?
            | {_STRING}
            | \$ (?P<tag> {_TAG} ) \$ (?P<body> .*? ) (?: \$(?P=tag)\$ | \Z )
            | {_NAME}
        """,
    ),
    "mysql": _dialect(
        plain=r"""[^-/'"`\#]+""",
        special=rf"""
              (?P<comment> (?: \# | --(?=\s|\Z) ) [^\n]* | /\* (?!M?!) .*? (?: \*/ | \Z ) )
            | ' (?P<escaped> {_ESCAPED} ) '?
            | " (?P<body> (?: [^"\\]+ | \\.? | "" )* ) "?
            | {_BACKTICKS}
        """,
    ),
}
_OTHER_DIALECT: Final = _dialect(
    plain=r"""[^-/'"`\[]+ | "\w+"(?!")""",
    special=rf"""
          (?P<comment> --[^\n]* | /\* .*? (?: \*/ | \Z ) )
        | {_STRING}
        | {_NAME}
        | {_BACKTICKS}
        | \[ (?P<brackets> [^\]]* ) \]?
    """,
)
"""SQLite's rules."""
_COMMENT_DELIMITER = re.compile(r"/\*|\*/")


def split(sql: str, vendor: str = POSTGRESQL) -> SplitSql:
    """Return the code and the strings of `sql`. `vendor` is that of a Django connection."""
    dialect = _DIALECTS.get(vendor, _OTHER_DIALECT)
    parts: list[str] = []
    strings: list[str] = []
    position = 0
    while plain := dialect.plain.match(sql, position):
        parts.append(plain[0])
        special = dialect.special.match(sql, plain.end())
        if special is None:
            break
        position = special.end()
        kind = special.lastgroup or "code"
        content = special[kind]
        if kind == "code":
            parts.append(content)
        elif kind == "comment":
            parts.append(" ")
        elif kind == "nested_comment":
            position = _end_of_nested_comment(sql, position)
            parts.append(" ")
        elif kind in ("name", "backticks", "brackets"):
            word = as_word(content.replace('""', '"'))
            parts.append(f'"{word}"')
        else:
            strings.append(_unescaped(content, kind))
            parts.append("''")
    return SplitSql("".join(parts), strings)


def as_word(name: str) -> str:
    """Return a name as `split` writes it between its quotes."""
    return re.sub(r"[^\w$]", "_", name)


def _unescaped(content: str, kind: str) -> str:
    if kind == "escaped":
        content = re.sub(r"\\[nrt]", "\n", content).replace("\\'", "'")
    return content if kind == "body" else content.replace("''", "'")


def _end_of_nested_comment(sql: str, start: int) -> int:
    depth = 1
    for delimiter in _COMMENT_DELIMITER.finditer(sql, start):
        depth += 1 if delimiter[0] == "/*" else -1
        if depth == 0:
            return delimiter.end()
    return len(sql)
