"""Finds the aliases in `CACHES` that use a Concord backend."""

from django.conf import settings
from django.core.cache import caches

from coordination.caches.client.keys import KeyedCache
from coordination.caches.client.tiers import Tiers


def tiers_by_alias() -> dict[str, Tiers]:
    """Return the per-process cache state (`Tiers`) of each `CACHES` alias with a Concord backend.

    If several aliases refer to the same cache, each of them has an entry.
    """
    backends = {alias: caches[alias] for alias in settings.CACHES}
    return {
        alias: cache.tiers for alias, cache in backends.items() if isinstance(cache, KeyedCache)
    }
