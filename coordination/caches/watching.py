"""The caches of this project whose processes keep copies, and the auditor that follows them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any

from django.conf import settings
from django.core.cache import caches
from django.db import DatabaseError

from coordination import conf
from coordination.caches.auditor import CacheAuditor
from coordination.caches.backend import CoherentCache
from coordination.caches.balance import balance
from coordination.caches.judging import Report
from coordination.caches.stores.reports import Reports
from coordination.caches.write_back import WriteBackCache
from coordination.exceptions import StoreUnavailable


@dataclass(frozen=True, slots=True)
class WatchedCache:
    """One entry of `CACHES`."""

    alias: str
    cache: CoherentCache

    def about(self) -> Mapping[str, Any]:
        """The columns of its record that settings tell."""
        tiers = self.cache.tiers
        return {
            "name": tiers.name,
            "policy": policy_of(type(self.cache)),
            "address": tiers.values.store.address,
            "max_staleness_ms": tiers.options.max_staleness_ms,
        }

    def journal(self) -> Mapping[str, Any] | None:
        """Where the acknowledged changes of a write-back cache are; None where it has no journal.

        Raises StoreUnavailable or OutcomeUnknown, also where its database does not answer.
        """
        if not isinstance(self.cache, WriteBackCache):
            return None
        try:
            return asdict(balance(self.cache))
        except DatabaseError as error:
            raise StoreUnavailable(str(error), store=self.alias) from error

    def reports(self) -> Mapping[str, Report]:
        """By process. Raises StoreUnavailable or OutcomeUnknown."""
        return Reports(self.cache.tiers.values).read()


def policy_of(backend: type[CoherentCache]) -> str:
    """`write-notify` for a `WriteNotifyCache`, and for a project's own subclass of it."""
    ours = next(each for each in backend.__mro__ if each.__module__.startswith(__package__))
    words = re.findall("[A-Z][a-z]+", ours.__name__.removesuffix("Cache"))
    return "-".join(words).lower()


def watched() -> list[WatchedCache]:
    """Of entries that are the same cache, the first."""
    found: dict[tuple[str, int, str], WatchedCache] = {}
    for alias in settings.CACHES:
        cache = caches[alias]
        if isinstance(cache, CoherentCache):
            store = cache.tiers.values.store
            key = store.address, store.database, cache.tiers.name
            found.setdefault(key, WatchedCache(alias, cache))
    return list(found.values())


def make_auditor() -> CacheAuditor:
    """An auditor of this project's caches."""
    return CacheAuditor(conf.current().transactions.using, watched())
