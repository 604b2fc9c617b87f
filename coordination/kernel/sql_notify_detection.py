"""Detects from PostgreSQL code whether it notifies, and which functions it calls.

LISTEN, a cursor WITH HOLD and an exported snapshot count as notifying, because they prevent PREPARE
too. Comments never count. Strings count only in code that can run them, with DO or EXECUTE.
"""

import re

_KEYWORDS = ("notify", "listen", "hold", "pg_export_snapshot")
_BUILT_IN_NOTIFIERS = frozenset({"pg_notify", "pg_export_snapshot"})

# Everything up to the next comment, string or unusual quoted name. Most statements are one match.
# Early releases of Python 3.11 mismatch possessive groups, so these patterns have none.
_PLAIN = re.compile(
    r"""(?: [^-/'"$]+ | "\w+"(?!") | -(?!-) | /(?!\*) | (?<=[\w$])\$ )*""", re.VERBOSE
)
_SPECIAL = re.compile(
    r"""
      --[^\n\r]*
    | (?P<comment> /\* )
    | (?<=\be) ' (?P<escaped> (?: [^'\\]+ | \\. | '' )* ) '?
    | ' (?P<string> (?: [^']+ | '' )* ) '?
    | \$ (?P<tag> (?:[^\W\d]\w*+)? ) \$ (?P<body> .*? ) (?: \$(?P=tag)\$ | \Z )
    | " (?P<name> (?: [^"]+ | "" )* ) "?
    | .
    """,
    re.VERBOSE | re.DOTALL,
)
_COMMENT_DELIMITER = re.compile(r"/\*|\*/")
_RUNS_STRINGS = re.compile(r"(?:^|;)\s*+do\b|\bexecute\b(?!\")")
_REVERSED_CALL = re.compile(r'\(\s*"?([\w$]+)')  # much faster than trying each word
# A channel is a name, a placeholder, or missing from a string that the code appends it to. The
# excluded words follow a column or variable called `notify`.
_COMMAND = re.compile(
    r"""
    (?: ^ | ; | \b(?:begin|then|else|loop)\b ) \s*+ (?:notify|listen|unlisten)
    (?: \s++ \Z | \b \s*+ (?! (?:end|bool|boolean)\b ) (?=[\w"%*{]) [^\s,;]++ \s*+ (?:[,;]|\Z) )
    | \bwith \s++ hold \s++ for\b
    """,
    re.VERBOSE,
)
_NESTING_MAX = 4


def notifies(sql: str) -> bool:
    """Return whether SQL or PL/pgSQL notifies by itself, without the project's functions."""
    text = sql.lower()
    if not any(keyword in text for keyword in _KEYWORDS):  # much faster than the patterns
        return False
    return any(
        _COMMAND.search(code) or not _BUILT_IN_NOTIFIERS.isdisjoint(_calls_in(code))
        for code in _pieces_of_code(text)
    )


def called_names(sql: str) -> set[str]:
    """Return the `comparable_name` of everything that SQL or PL/pgSQL may call as a function."""
    return {name for code in _pieces_of_code(sql.lower()) for name in _calls_in(code)}


def comparable_name(name: str) -> str:
    """Return a function's name as one word in lower case."""
    return re.sub(r"[^\w$]", "_", name.lower())


def _calls_in(code: str) -> list[str]:
    return [name[::-1] for name in _REVERSED_CALL.findall(code[::-1])]


def _pieces_of_code(text: str, nesting: int = 0) -> list[str]:
    """Return the text without comments and strings, and the same for each string that may run."""
    code, strings = _split(text)
    pieces = [code]
    if strings and nesting < _NESTING_MAX and _RUNS_STRINGS.search(code):
        for string in strings:
            pieces += _pieces_of_code(string, nesting + 1)
    return pieces


def _split(text: str) -> tuple[str, list[str]]:
    """Return the code without comments and with empty strings, and the strings' contents."""
    parts: list[str] = []
    strings: list[str] = []
    position = 0
    while plain := _PLAIN.match(text, position):
        parts.append(plain[0])
        special = _SPECIAL.match(text, plain.end())
        if special is None:
            break
        position = special.end()
        if special["comment"]:
            position = _end_of_comment(text, position)
            parts.append(" ")
        elif special["name"] is not None:
            name = special["name"].replace('""', '"')
            parts.append(f'"{comparable_name(name)}"')
        elif (string := _content_of(special)) is not None:
            strings.append(string)
            parts.append("''")
        else:  # a line comment, or the dollar sign of a parameter
            parts.append(" ")
    return "".join(parts), strings


def _content_of(special: re.Match[str]) -> str | None:
    if special["escaped"] is not None:
        unescaped = re.sub(r"\\[nrt]", "\n", special["escaped"])
        return unescaped.replace("\\'", "'").replace("''", "'")
    if special["string"] is not None:
        return special["string"].replace("''", "'")
    body: str | None = special["body"]
    return body


def _end_of_comment(text: str, start: int) -> int:
    depth = 1  # PostgreSQL's comments nest
    for delimiter in _COMMENT_DELIMITER.finditer(text, start):
        depth += 1 if delimiter[0] == "/*" else -1
        if depth == 0:
            return delimiter.end()
    return len(text)
