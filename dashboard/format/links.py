"""Build the URLs of detail pages, whose objects have user-chosen names. Mirrored in `ui.js`."""

from __future__ import annotations

from urllib.parse import urlencode

from coordination.health.object_names import name_in

from ..package import reverse_page


def lock_url(store: str, kind: str, name: str, *, route: str = "lock") -> str:
    """Return the URL of a lock's page, or of the action named by `route`.

    Browsers resolve `.` and `..` in paths and some servers merge `//`, so a name that contains such
    a segment is passed in the query string.
    """
    return _named_url(route, store, kind, name=name)


def lock_key_url(key: str) -> str:
    """Return the URL of a lock's page, given its key (`store kind name`)."""
    store, kind, name = key.split(" ", 2)
    return lock_url(store, kind, name)


def counter_url(store: str, name: str, *, route: str = "counter") -> str:
    """Return the URL of a counter's page, or of the action named by `route`."""
    return _named_url(route, store, name=name)


def queue_url(store: str, name: str, *, route: str = "queue") -> str:
    """Return the URL of a queue's page, or of the action named by `route`."""
    return _named_url(route, store, name=name)


def _named_url(route: str, *segments: str, name: str) -> str:
    if {"", ".", ".."}.isdisjoint(name.split("/")):
        return reverse_page(route, *segments, name)
    url = reverse_page(f"{route}-odd", *segments)
    return f"{url}?{urlencode({'name': name})}"


def message_url(store: str, message: str, *, route: str = "message", queue: str = "") -> str:
    """Return the URL of a message's page, or of the action named by `route`.

    With the `queue` that holds the message, the page works even if the message has no record.
    """
    return reverse_page(route, store, message) + (queue and f"?{urlencode({'queue': queue})}")


def cache_url(alias: str, *, route: str = "cache") -> str:
    """Return the URL of a cache's page, or of the action named by `route`."""
    return reverse_page(route, alias)


def object_url(kind: str, name: str) -> str:
    """Return the URL of a transaction, lock, counter, queue or cache, or of the workers page."""
    if kind == "worker":
        return reverse_page("workers")
    if kind == "cache":
        return cache_url(name)
    if kind == "lock":
        return lock_key_url(name)
    if kind in {"counter", "queue", "dead-letters"}:
        return _named_url(kind, name.partition(" ")[0], name=name_in(kind, name))
    return reverse_page("transaction", name)
