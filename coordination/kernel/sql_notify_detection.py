"""Detects from PostgreSQL code whether it notifies, and which functions it calls.

LISTEN, a cursor WITH HOLD and an exported snapshot count as notifying, because they prevent PREPARE
too. Comments never count. Strings count only in code that can run them, with DO or EXECUTE.
"""

import re

from coordination.kernel import sql_lexer

_KEYWORDS = ("notify", "listen", "hold", "pg_export_snapshot")
_BUILT_IN_NOTIFIERS = frozenset({"pg_notify", "pg_export_snapshot"})

_RUNS_STRINGS = re.compile(r"(?:^|;)\s*+do\b|\bexecute\b(?!\")")
_LAST_NAME = re.compile(r'(?<![\w$])([\w$]+)"?\Z')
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
        for code in _pieces_of_code(sql)
    )


def called_names(sql: str) -> set[str]:
    """Return the `comparable_name` of everything that SQL or PL/pgSQL may call as a function."""
    return {name for code in _pieces_of_code(sql) for name in _calls_in(code)}


def comparable_name(name: str) -> str:
    """Return a function's name as one word in lower case."""
    return sql_lexer.as_word(name.lower())


def _calls_in(code: str) -> list[str]:
    # Splitting is much faster than a pattern that tries each word of a long statement.
    *before_parentheses, _ = code.split("(")
    last_words = {word for text in before_parentheses for word in text.rsplit(maxsplit=1)[-1:]}
    return [name[1] for word in last_words if (name := _LAST_NAME.search(word))]


def _pieces_of_code(text: str, nesting: int = 0) -> list[str]:
    """Return the text's code in lower case, and the same for each string that may run."""
    code, strings = sql_lexer.split(text)
    code = code.lower()
    pieces = [code]
    if strings and nesting < _NESTING_MAX and _RUNS_STRINGS.search(code):
        for string in strings:
            pieces += _pieces_of_code(string, nesting + 1)
    return pieces
