"""Lists the project's Concord caches for the auditor, which checks for stale reads and lost writes.

The auditor reads each process's staleness report, and the write counts of write-back caches.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, cast

from django.conf import settings
from django.core.cache import caches
from django.db import DatabaseError

from coordination import conf
from coordination.base.observer.losses.reports import Loss
from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.balance import balance
from coordination.caches.core.staleness_check import ProcessReport
from coordination.caches.observe.auditor import CacheAuditor
from coordination.caches.observe.journal_audit import audit_journal
from coordination.caches.stores.redis.staleness_reports import ReportStore
from coordination.caches.stores.redis.write_back.store import JournalValueStore
from coordination.exceptions import StoreUnavailable


@dataclass(frozen=True, slots=True)
class AuditedCache:
    """One entry of `CACHES`, with the methods that the staleness auditor needs (`AuditTarget`)."""

    alias: str
    cache: CoherentCache

    def describe(self) -> Mapping[str, Any]:
        """Return the `CacheRecord` columns that come from the cache's settings."""
        tiers = self.cache.tiers
        return {
            "name": tiers.name,
            "policy": policy_of(type(self.cache)),
            "address": tiers.values.store.address,
            "max_staleness_ms": tiers.options.max_staleness_ms,
        }

    def journal(
        self, previous: Mapping[str, Any] | None
    ) -> tuple[Mapping[str, Any] | None, list[Loss]]:
        """Count a write-back cache's changes. See `AuditTarget.journal`."""
        if not isinstance(self.cache, WriteBackCache):
            return None, []
        try:
            if previous is None:
                return asdict(balance(self.cache)), []
            return audit_journal(self.alias, self.cache, previous)
        except DatabaseError as error:
            raise StoreUnavailable(str(error), store=self.alias) from error

    def write_counts(self) -> object:
        """Return a value that changes with each write to the journal. Sends no SQL."""
        if not isinstance(self.cache, WriteBackCache):
            return None
        values = cast("JournalValueStore", self.cache.tiers.values)
        return values.store.pipeline([("GET", key) for key in values.written])

    def reports(self) -> Mapping[str, ProcessReport]:
        """Return the latest staleness report of each process that uses the cache.

        Raises StoreUnavailable or OutcomeUnknown.
        """
        return ReportStore(self.cache.tiers.values).read()


def policy_of(backend: type[CoherentCache]) -> str:
    """Return a cache backend's write policy, such as "write-notify" for `WriteNotifyCache`.

    A project's subclass has the policy of the Concord backend that it extends.
    """
    concord_class = next(
        each for each in backend.__mro__ if each.__module__.startswith("coordination.caches.")
    )
    parts = re.findall("[A-Z][a-z]+", concord_class.__name__.removesuffix("Cache"))
    return "-".join(parts).lower()


def audited_caches() -> list[AuditedCache]:
    """Return each of the project's Concord caches once, under its first alias in `CACHES`."""
    by_identity: dict[tuple[str, int, str], AuditedCache] = {}
    for alias in settings.CACHES:
        cache = caches[alias]
        if isinstance(cache, CoherentCache):
            store = cache.tiers.values.store
            key = store.address, store.database, cache.tiers.name
            by_identity.setdefault(key, AuditedCache(alias, cache))
    return list(by_identity.values())


def make_auditor() -> CacheAuditor:
    """Return an auditor for the project's caches."""
    return CacheAuditor(conf.current().transactions.using, audited_caches())
