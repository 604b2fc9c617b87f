"""Reduces SQL and PL/pgSQL to a form in which only comments and whitespace are lost."""

import re

_TOKEN = re.compile(
    r"""
      (?P<comment> --[^\n]* | /\*.*?\*/ )
    | [Ee]'(?: [^'\\] | \\. | '' )*'                # a string with backslash escapes
    | '(?: [^'] | '' )*'                            # a string
    | (?P<tag> \$(?:[^\W\d]\w*)?\$ ) .*? (?P=tag)   # a dollar-quoted string
    | "(?: [^"] | "" )*"                            # a quoted name
    | [\w$.]+                                       # a name or a number
    | (?: (?!--|/\*) [-+*/<>=~!@\#%^&|`?:] )+       # an operator
    | \S
    """,
    re.VERBOSE | re.DOTALL,
)
_STARTS_LINE = {"BEGIN", "ELSE", "FROM", "ORDER", "RETURNING", "SELECT", "SET", "VALUES", "WHERE"}
_ENDS_LINE = {";", "BEGIN", "DECLARE", "THEN"}


def normalized_lines(code):
    """Return the tokens of `code`, separated by spaces, in lines that are short enough to diff."""
    lines = [[]]
    for match in _TOKEN.finditer(code):
        if match["comment"]:
            continue
        if match[0] in _STARTS_LINE:
            lines.append([])
        lines[-1].append(match[0])
        if match[0] in _ENDS_LINE:
            lines.append([])
    return [" ".join(line) for line in lines if line]
