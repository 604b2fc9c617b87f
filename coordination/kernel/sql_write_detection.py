"""Detects from its keywords whether an SQL statement writes."""

import re

_LITERALS_AND_COMMENTS = re.compile(
    r"""'(?:[^']|'')*' | "(?:[^"]|"")*" | `[^`]*` | --[^\n]* | /\*.*?\*/""",
    re.DOTALL | re.VERBOSE,
)
_FIRST_KEYWORD = re.compile(r"[\s(]*([a-z]+)", re.IGNORECASE)
_EMBEDDED_WRITE = re.compile(
    r"(?<![.\w])(?:UPDATE|(?:INSERT|MERGE)\s+INTO|DELETE\s+FROM|FOR\s+(?:KEY\s+)?SHARE)\b",
    re.IGNORECASE,
)
_COMMON_WRITES = frozenset({"insert", "update", "delete"})
READS = frozenset(
    {"select", "with", "values", "table", "show", "explain", "pragma"}
    | {"declare", "fetch", "move", "close", "set", "reset"}
    | {"begin", "start", "savepoint", "release", "rollback", "commit"}
)
"""The keywords that begin a read-only SQL statement.

Such a statement still counts as a write if it embeds one or locks rows, as `WITH ... UPDATE` and
`SELECT ... FOR UPDATE` do.
"""


def writes(text: str) -> bool:
    """Return whether the SQL changes or locks rows. Writes inside called functions are not seen.

    A statement with an unknown first keyword counts as a write.
    """
    if _first_keyword(text) in _COMMON_WRITES:
        return True  # skip scanning a statement that may be long
    bare = _LITERALS_AND_COMMENTS.sub(" ", text)
    keywords = (_first_keyword(statement) for statement in bare.split(";"))
    return _EMBEDDED_WRITE.search(bare) is not None or any(
        keyword and keyword not in READS for keyword in keywords
    )


def _first_keyword(statement: str) -> str:
    first = _FIRST_KEYWORD.match(statement)
    return "" if first is None else first[1].lower()
