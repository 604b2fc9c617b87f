"""Parses and validates server URLs, and formats them for messages without their passwords."""

import re
from collections.abc import Sequence
from itertools import islice
from urllib.parse import SplitResult, urlsplit

from coordination.kernel.reprs import short_repr

MALFORMED = (
    "The URL is malformed. Check its host, port and options, and percent-encode special "
    "characters in the password (@ as %40, / as %2F, ? as %3F, # as %23, [ as %5B)."
)
"""The error text for a malformed URL.

It does not quote the URL, because any part of a malformed URL may be a piece of the password.
"""

_URL = re.compile(r"(?:([^:/?#]+):)?(?://([^/?#]*))?([^?#]*)(?:\?([^#]*))?(?:#(.*))?", re.DOTALL)
_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]{0,30}://")
_HOST = r"(?:[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::\d{1,5})?"
_ADDRESS = re.compile(rf"(?:{_HOST}(?:, ?{_HOST})*)?(?:/[\w./%-]*)?")
_ADDRESS_CHARS_MAX = 200
_ITEMS_MAX = 4
_SCHEME_SYNONYMS = {
    "valkey": "redis",
    "valkeys": "rediss",
    "valkey+sentinel": "redis+sentinel",
    "valkeys+sentinel": "rediss+sentinel",
    "pyamqp": "amqp",
    "pyamqps": "amqps",
    "librabbitmq": "amqp",
}


def split_url(url: str) -> SplitResult:
    """Split a URL into its parts, by the grammar of RFC 3986, appendix B. Never raises.

    Unlike `urlsplit`, this accepts a list of hosts that contains an IPv6 address.
    """
    return SplitResult(*_URL.findall(url)[0])


def join_url(parts: SplitResult) -> str:
    """Return the URL with these parts. Unlike `geturl`, this keeps the // of ``unix:///path``."""
    query = f"?{parts.query}" if parts.query else ""
    fragment = f"#{parts.fragment}" if parts.fragment else ""
    return f"{parts.scheme}://{parts.netloc}{parts.path}{query}{fragment}"


def hosts_of(parts: SplitResult) -> str:
    """Return a URL's host and port, or its comma-separated list of them, without the login."""
    return parts.netloc.rpartition("@")[2]


def canonical(url: str) -> str:
    """Normalize a server's URL: standardize its scheme and remove stray spaces, quotes and commas.

    The user name, password and query string are not changed.
    """
    url = url.strip()
    if url[:1] in ("'", '"') and url.endswith(url[0]):
        url = url[1:-1].strip()  # `docker run --env-file` keeps the quotes
    if _SCHEME.match(url) is None:
        return url
    scheme, _, rest = url.partition("://")
    scheme = _SCHEME_SYNONYMS.get(scheme.lower(), scheme.lower())
    if "?" not in rest:
        rest = re.sub(r"(?<=[0-9/])\s*,$", "", rest)
    if scheme.endswith("+sentinel"):
        netloc, slash, path = rest.partition("/")
        login, at, hosts = netloc.rpartition("@")
        rest = login + at + ",".join(re.findall(r"[^\s,]+", hosts)) + slash + path
    return f"{scheme}://{rest}"


def wrong_scheme(url: str, schemes: Sequence[str]) -> str:
    """Return the end of an error message about a URL that begins with none of the `schemes`."""
    rule = f"must be a URL that begins with {', '.join(schemes[:-1])} or {schemes[-1]}"
    if _SCHEME.match(url):
        return f"{rule}, not {redact(url)!r}."
    return f"{rule}, but no such scheme comes before {redact(url)!r}."


def is_well_formed(url: str) -> bool:
    """Return whether the URL can be parsed, with no sign of an unescaped character in its password.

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


def validate_host(host: str | None) -> None:
    """Raise ValueError if a URL's host contains an invalid character, such as a space or quote."""
    if host and re.search(r"[\s,;'\"<>{}$]", host):
        # The host is not quoted: without an @, it is the start of the login.
        raise ValueError(
            "The host of the URL has a space, a comma, a quote or a placeholder. Name one server."
        )


def redact(text: str) -> str:
    """Return a server location without credentials and query: only its scheme, hosts and path.

    If the hosts and path cannot be told apart from a password, an ellipsis replaces them.
    """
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

    A malformed setting may hold a password anywhere. URLs are therefore redacted, the values of a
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
