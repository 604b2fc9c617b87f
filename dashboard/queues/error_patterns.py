"""Reduces an error text to a pattern, which errors share if they differ only in ids or numbers."""

import re
from typing import Final

PLACEHOLDER: Final = "#"
_LENGTH_MAX: Final = 300
"""Less than the length at which errors are cut, because that place depends on the ids before it."""
_EXCEPTION_CLASS: Final = re.compile(r"(?:[a-z_][\w]*+\.)*+[A-Z][A-Z\d]*[a-z]\w*+(?::|$)")
_VARIABLE: Final = re.compile(
    r"""
    (?<![\w-]) (?:
        [a-zA-Z_-]*+ \d [\w-]*+            # a number, or a word with a digit, such as a UUID
      | [a-f]{8,}+ \b                      # a hexadecimal id that happens to have no digit
      | [a-z]++ _ [a-z]*+ [A-Z] \w{5,}+    # likewise, an id such as cus_NffrFeUf
    )
    """,
    re.VERBOSE | re.ASCII,
)
_EMAIL: Final = re.compile(r"(?<![\w.+-])[\w.+-]++@[\w-]++(?:\.[\w-]++)++")
_SERIES: Final = re.compile(r"#(?:(?:[.:+]|, ?)#)+")


def error_pattern(error: str) -> str:
    """Return `error` with a placeholder for each id, e-mail address, number or list of those."""
    named = _EXCEPTION_CLASS.match(error)  # Http404 and Http410 are different errors
    name = named[0] if named else ""
    text = error[len(name) :]
    if "@" in text:
        text = _EMAIL.sub(PLACEHOLDER, text)
    return (name + _SERIES.sub(PLACEHOLDER, _VARIABLE.sub(PLACEHOLDER, text)))[:_LENGTH_MAX]
