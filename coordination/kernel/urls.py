"""Server URLs that may hold a password: how to validate them and show them in a message."""

import re
from itertools import islice
from urllib.parse import urlsplit

from coordination.kernel.reprs import short_repr

MALFORMED = (
    "The URL is malformed. Check its host, port and options, and percent-encode special "
    "characters in the password (@ as %40, / as %2F, ? as %3F, # as %23, [ as %5B)."
)
"""Quotes nothing: any part of a malformed URL may be a piece of the password."""

_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]{0,30}://")
_HOST = r"(?:[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::\d{1,5})?"
_ADDRESS = re.compile(rf"(?:{_HOST}(?:, ?{_HOST})*)?(?:/[\w./%-]*)?")
_ADDRESS_CHARS_MAX = 200
_ITEMS_MAX = 4


def is_well_formed(url: str) -> bool:
    """Return whether the URL can be parsed and its password does not spill past the host.

    An unescaped ``/``, ``?`` or ``#`` in a password ends the host early. The rest of the password
    would then be used as a host name, a path or an option, and appear in error messages.
    """
    try:
        parts = urlsplit(url)
        _ = parts.port
    except ValueError:
        return False
    names = [option.partition("=")[0] for option in parts.query.split("&")]
    path = parts.path if parts.hostname or parts.netloc.rpartition("@")[2] else ""
    return not any("@" in part for part in (path, parts.fragment, *names))


def redact(text: str) -> str:
    """Return the scheme, hosts and path of a location, and an ellipsis where they are unclear."""
    scheme = _SCHEME.match(text)
    prefix = scheme[0] if scheme else ""
    address, _, query = text.removeprefix(prefix).partition("?")
    address = address.rpartition("@")[2]
    is_clear = (
        "@" not in query and len(address) <= _ADDRESS_CHARS_MAX and _ADDRESS.fullmatch(address)
    )
    return prefix + (address if is_clear else "…")


def safe_repr(value: object, *, depth: int = 2) -> str:
    """Return a short `repr` of a setting's value that shows no password.

    A setting of the wrong shape may hold one anywhere, so locations are redacted, the values of a
    dict are left out, and other objects are shown by their type.
    """
    if isinstance(value, str):
        is_location = "://" in value or ("password" in value.lower() and "=" in value)
        has_login = "@" in value.partition(":")[2]
        return short_repr(redact(value) if is_location or has_login else value)
    if value is None or isinstance(value, int | float):
        return short_repr(value)
    if depth and isinstance(value, dict):
        keys = (f"{safe_repr(key, depth=0)}: …" for key in islice(value, _ITEMS_MAX))
        return f"{{{', '.join(keys)}}}"
    if depth and isinstance(value, list | tuple):
        items = [safe_repr(item, depth=depth - 1) for item in value[:_ITEMS_MAX]]
        shown = ", ".join(items + ["…"] * (len(value) > _ITEMS_MAX))
        return f"[{shown}]" if isinstance(value, list) else f"({shown})"
    return f"<{type(value).__name__}>"
