"""Makes a cache keep a local copy although the key changes."""

from tests.support.caches.backends import is_copied
from tests.support.waiting import until

FOREVER = {"MAX_STALENESS": 3600}
"""The options of a cache whose copies stay within their bound for the whole test."""


def copy_and_stop_listening(cache, key, monkeypatch):
    """Wait until the cache has a copy of the key, and then let it ignore all changes."""
    until(lambda: is_copied(cache, key))
    monkeypatch.setattr(cache.tiers.near, "apply_change", lambda _: None)
