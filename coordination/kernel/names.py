"""Validates the names of counters, queues and nodes, and quotes names inside keys."""

import re
from functools import lru_cache
from hashlib import sha256
from pathlib import PurePath
from urllib.parse import quote
from uuid import UUID

from coordination.exceptions import InvalidName
from coordination.kernel.reprs import short_repr

Name = str | int | UUID | PurePath
"""The types that the public API accepts for a name, operation id, group or key.

Concord converts the value to text, so 7 and "7" are the same name.
"""

NAME_BYTES_MAX = 200

NODE_PATTERN = re.compile(r"[a-z0-9][a-z0-9_-]{0,15}")
"""The valid names of a node, which is one service that uses Concord.

The name must be short and simple, because it is part of transaction ids and Celery queue names.
"""

# Braces select a Redis hash slot and quote names in keys. The others are the wildcard and the
# escape character of routes, filters and Redis ACL rules.
_RESERVED = frozenset("{}*\\")
_NOT_IN_IDENTIFIERS = frozenset(" ?[]")
_READABLE_BYTES = 40
_INT_BITS_MAX = 1000
"""The size in bits of the largest int that is converted to text for use as a name.

A larger int is too long for a valid name anyway, and Python refuses to convert a huge int to text.
"""


def name_text(value: object) -> str | None:
    """Return the text of a str, int, UUID or path, or None for any other value."""
    if isinstance(value, str):
        # An f-string formats a member of `class Names(str, Enum)` as "Names.ORDERS".
        return str.__str__(value)
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, PurePath):
        return value.as_posix()
    if isinstance(value, int) and not isinstance(value, bool):
        return int.__repr__(value) if value.bit_length() <= _INT_BITS_MAX else None
    return None


def validate_name(name: object, *, what: str = "name") -> str:
    """Return the text of ``name``, which is a str, an int, a UUID or a path.

    A name is 1 to 200 bytes of printable UTF-8, without ``{ } * \\`` and without a space at its
    start or end.

    Raises:
        InvalidName: the name is invalid. The message names the value and the rule.
    """
    text = name if type(name) is str else name_text(name)
    if text is None:
        raise wrong_type(name, what=what)
    problem = _find_problem(text)
    if problem is not None:
        raise InvalidName(f"{what} {text[:80]!r} {problem}.", name=text[:NAME_BYTES_MAX])
    return text


def wrong_type(name: object, *, what: str) -> InvalidName:
    """Return the error for a value of which `name_text` makes no text."""
    return InvalidName(
        f"{what} must be a str, an int, a UUID or a path, not {type(name).__name__}: "
        f"{short_repr(name)}."
    )


def validate_name_keeping_type(name: object, *, what: str) -> str:
    """Validate like `validate_name`, but return an instance of a str subclass unchanged.

    This keeps existing store keys valid. A key that was built from a member of
    `class Names(str, Enum)` contains "Names.ORDERS", and would change if the member were converted
    to its plain value.
    """
    text = validate_name(name, what=what)
    return name if isinstance(name, str) else text


def key_name(name: str) -> str:
    """Return the text that stands for any `name` in a store's keys.

    A valid name stands for itself. Any other becomes its escaped beginning, a ``*`` and its hash.
    No valid name contains a ``*``, so different names never share a key.
    """
    # The length comes first, so that the cache of `_find_problem` retains no huge text.
    if len(name) <= NAME_BYTES_MAX and _find_problem(str.__str__(name)) is None:
        return name
    encoded = name.encode(errors="surrogatepass")
    return f"{quote(encoded[:_READABLE_BYTES], safe=':@')}*{sha256(encoded).hexdigest()}"


def validate_identifier(name: object, *, what: str) -> str:
    """Validate an identifier, such as a participant's name or a grant's id, and return it.

    It must be a str that `validate_name` accepts, with no space and none of `? [ ]`. The extra
    rules exist because identifiers are used in glob patterns in the settings, or stored unquoted.
    Raises InvalidName.
    """
    if not isinstance(name, str):
        raise InvalidName(f"{what} must be a str, not {type(name).__name__}: {short_repr(name)}.")
    text = validate_name(name, what=what)
    if not _NOT_IN_IDENTIFIERS.isdisjoint(text):
        raise InvalidName(
            f"{what} {text[:80]!r} must not contain a space or any of ? [ ].", name=text
        )
    return text


def quote_name(name: str) -> str:
    """Quote a name so that it can be one field of a space-separated store key.

    A name that contains a space is wrapped in braces, which valid names never contain. Other names
    are returned unchanged.
    """
    return f"{{{name}}}" if " " in name else name


def split_quoted_name(fields: str) -> tuple[str, str]:
    """Return the name that `quote_name` wrote at the start of `fields`, and the fields after it."""
    if fields.startswith("{"):
        name, _, rest = fields[1:].partition("}")
        return name, rest.removeprefix(" ")
    name, _, rest = fields.partition(" ")
    return name, rest


@lru_cache(maxsize=4096)
def _find_problem(name: str) -> str | None:
    if not name:
        return "is empty"
    if not name.isprintable():
        return "contains an unprintable character"
    # Forms strip such spaces, and some collations ignore them.
    if name[0] == " " or name[-1] == " ":
        return "starts or ends with a space. Remove it with strip()"
    if len(name.encode()) > NAME_BYTES_MAX:
        return f"is {len(name.encode())} bytes long; at most {NAME_BYTES_MAX} are allowed"
    reserved = sorted(_RESERVED.intersection(name))
    if reserved:
        return (
            f"contains the reserved character {reserved[0]!r}. Replace it, for example with "
            "urllib.parse.quote()"
        )
    return None
