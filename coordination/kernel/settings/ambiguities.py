"""Finds valid settings that probably do not mean what their author intended.

Correcting them silently would move locks or change a password, so a system check reports them.
"""

import re
from collections.abc import Iterator
from urllib.parse import parse_qsl, unquote

from coordination.kernel.settings.values import REDIS_SCHEMES, ZOOKEEPER, Settings, StoreSettings
from coordination.kernel.urls import safe_repr, split_url

HINT = (
    "Correcting the value changes its effect, so deploy the change to all processes at once. If "
    "the value is intended, silence this check."
)
_ESCAPE = re.compile(r"%[0-9A-Fa-f]{2}")


def in_settings(settings: Settings) -> Iterator[str]:
    """Yield a warning for each COORDINATION value that is valid but may not mean what was intended.

    An example is a name pattern that ends with a space. Each warning gives the cause and the fix.
    """
    for store in settings.stores.values():
        where = f"COORDINATION['STORES'][{store.alias!r}]"
        yield from (f"{where}{message}" for message in _in_store(store))
    patterns = {
        "ROUTES": [route.pattern for route in settings.routes],
        "PARTICIPANTS": [pattern for pattern, _ in settings.participants],
        "HTTP_PARTICIPANTS": [pattern for pattern, _ in settings.http_participants],
    }
    for key, group in patterns.items():
        for pattern in group:
            if pattern != pattern.strip():
                yield (
                    f"COORDINATION[{key!r}]: the pattern {safe_repr(pattern)} begins or ends with "
                    "a space, so it matches only names that do. Remove the space."
                )


def _in_store(store: StoreSettings) -> Iterator[str]:
    if store.backend == ZOOKEEPER:
        root = store.location.partition("/")[2]
        if re.search(r"[\s,]", root):
            yield (
                "['LOCATION']: everything after the first / is the path of the store's root, and "
                "this path has a comma or a space. Write the path once, after the last host."
            )
    elif not store.cache:
        yield from (f"['LOCATION']: {message}" for message in in_url(store.location))
    if store.options.get("location") == "None":
        yield (
            "['OPTIONS']['LOCATION'] is None, which names the file 'None' in each process's "
            "working directory. Remove the key to keep the locks next to the database."
        )


def in_url(url: str) -> Iterator[str]:
    """Yield a warning for each part of a Redis or RabbitMQ URL that may not be read as intended.

    The warnings never include the password.
    """
    parts = split_url(url)
    password = parts.password or ""
    # No encoder escapes a letter or a digit, or produces invalid UTF-8.
    escaped = [unquote(escape, encoding="latin-1") for escape in _ESCAPE.findall(password)]
    if any(char.isascii() and char.isalnum() for char in escaped) or "\ufffd" in unquote(password):
        yield (
            "the password has a % before two hex digits, which is decoded to one character. If "
            "the % belongs to the password, write it as %25, or use OPTIONS['PASSWORD']."
        )
    if url.startswith(REDIS_SCHEMES) and parts.scheme != "unix":
        segments = [segment for segment in parts.path.split("/") if segment]
        is_sentinel = "+" in parts.scheme
        yield from _in_database(segments[1:] if is_sentinel else segments, parts.query)


def _in_database(segments: list[str], query: str) -> Iterator[str]:
    if not re.fullmatch("[0-9]{1,9}", digits := "".join(segments)):
        return  # no database, or an invalid URL
    path, in_query = "/" + "/".join(segments), dict(parse_qsl(query)).get("db", "")
    if re.fullmatch("[0-9]{1,9}", in_query):
        if int(in_query) != int(digits):
            yield (
                f"the URL has both the path {path} and db={in_query}, and uses database "
                f"{in_query}. Remove one of them."
            )
    elif len(segments) > 1:
        yield (
            f"the path {path} is read as database {int(digits)}. This happens when a number is "
            "appended to a URL that already has one. End the URL with a single number."
        )
