"""The name under which the stores, the history and the pages know a lock.

Most texts stand for themselves. Any other becomes its readable beginning, a `*` and its hash. So
does a text that ends like such a name, and therefore no two texts share a lock.
"""

import re
from hashlib import sha256

from coordination.kernel.names import NAME_BYTES_MAX

_HASHED = re.compile(r"\*[0-9a-f]{64}\Z")
_READABLE_BYTES = NAME_BYTES_MAX - 65


class StoredName(str):
    """A name that comes from a store or a page, and must not be hashed again."""

    __slots__ = ()


def stored_name(text: str) -> str:
    """Return the stored name of the lock that `text` names."""
    if (
        0 < len(text) <= NAME_BYTES_MAX
        and text.isprintable()
        and text == text.strip()  # forms strip spaces, and some collations ignore them
        and len(text.encode()) <= NAME_BYTES_MAX
        and not is_hashed(text)
    ):
        return text
    shown = "".join(map(_printable, text[:_READABLE_BYTES])).lstrip()
    beginning = shown.encode()[:_READABLE_BYTES].decode(errors="ignore")
    return f"{beginning}*{sha256(text.encode(errors='surrogatepass')).hexdigest()}"


def is_hashed(name: str) -> bool:
    """Return whether `name` ends like the stored name of a text that cannot stand for itself."""
    return "*" in name and _HASHED.search(name) is not None


def _printable(character: str) -> str:
    if character.isprintable():
        return character
    return " " if character.isspace() else "\N{REPLACEMENT CHARACTER}"
