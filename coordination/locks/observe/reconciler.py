"""Repairs `LockRecord` rows that are stale because of expired leases, dead waiters or lost events.

A store emits the event for an expired lease only when the lock is next used, so the reconciler
calls the store to trigger that event. If the store no longer has the lock, the reconciler asks the
event importer to restore the row from a snapshot of the store's current state.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from itertools import groupby

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.exceptions import CoordinationError
from coordination.locks.core.types import LockMode, LockRequest, Resource, ResourceKind
from coordination.locks.observe.importer import LockImporter
from coordination.locks.stores.backends import lock_store
from coordination.runtime import clock

logger = logging.getLogger(__name__)

BATCH_SIZE = 100
"""The maximum number of out-of-date `LockRecord` rows that one query selects for repair."""
RESYNC_INTERVAL_S = 60.0
"""The minimum time between two reloads of the same lock's `LockRecord` row from its store."""
PROBE_ID = "concord-look"
"""A dummy request id that no real request has.

The reconciler sends a renewal with this id, whose only effect is that the store removes the lock's
expired holders and waiters.
"""

# Leases are overdue by this database's clock, plus one second in case the store's clock is behind.
# A resource with waiters but no holder is checked after a minute, because its waiters may have
# died. `needs_resync` means that earlier calls to the store did not help. The latest expiries come
# first, so that a store that is gone for good cannot crowd out the others.
OVERDUE = """
(SELECT store, kind, name, until < now() - interval '15 s' AS vain
    FROM concord_lock_record WHERE until < now() - interval '1 s' ORDER BY until DESC LIMIT %s)
UNION ALL
(SELECT store, kind, name, changed_at < now() - interval '1 hour'
    FROM concord_lock_record
    WHERE waiting > 0 AND holding = 0 AND changed_at < now() - interval '60 s' LIMIT %s)
"""
# Skip records with unprocessed events, because those events may close the gap.
GAPS = """
SELECT store, kind, name FROM concord_lock_record r WHERE gap AND NOT EXISTS (
    SELECT FROM concord_event_row e
    WHERE e.object = 'lock' AND e.name = r.key AND e.version > r.version)
LIMIT %s
"""
HAS_WORK = f"EXISTS ({OVERDUE % (1, 1)}) OR EXISTS ({GAPS % 1})"

StoreResource = tuple[str, Resource]
"""A store's alias, and a lock, semaphore, election or barrier in that store."""


class LockReconciler:
    """Repairs `LockRecord` rows that no longer match the real state of the locks in their stores.

    The rows are in the database `using`.
    """

    def __init__(self, using: str, importer: LockImporter) -> None:
        self._using, self._importer = using, importer
        self._resynced_at: dict[StoreResource, float] = {}

    def reconcile(self) -> None:
        """Repair the `LockRecord` rows that are out of date. Call this about once a second.

        These are the rows that show an expired lease, an abandoned wait queue or lost events.
        """
        overdue, gaps = database.run(
            self._using,
            Statement(OVERDUE, (BATCH_SIZE, BATCH_SIZE)),
            Statement(GAPS, (BATCH_SIZE,)),
        )
        resources = [
            ((store, Resource(ResourceKind(kind), name)), needs_resync)
            for store, kind, name, needs_resync in overdue.rows
        ]
        self._expire_leases([each for each, _ in resources])
        self._resync([each for each, needs_resync in resources if needs_resync])
        self._resync(
            [(store, Resource(ResourceKind(kind), name)) for store, kind, name in gaps.rows]
        )

    def _expire_leases(self, resources: Iterable[StoreResource]) -> None:
        for alias, group in groupby(sorted(resources, key=_alias), key=_alias):
            requests = [_probe_request(resource) for _, resource in group]
            try:
                lock_store(alias).renew(requests)
            except CoordinationError as error:
                # The store is unreachable or no longer configured. The records still show the
                # expiry.
                logger.debug(
                    "Store %s: could not check %d overdue leases: %s", alias, len(requests), error
                )

    def _resync(self, resources: Iterable[StoreResource]) -> None:
        now = clock.monotonic()
        self._resynced_at = {
            each: at for each, at in self._resynced_at.items() if now - at < RESYNC_INTERVAL_S
        }
        fresh = [each for each in resources if each not in self._resynced_at]
        self._resynced_at |= dict.fromkeys(fresh, now)
        for alias, resource in fresh:
            self._importer.resync(alias, [resource])


def _alias(resources: StoreResource) -> str:
    return resources[0]


def _probe_request(resource: Resource) -> LockRequest:
    return LockRequest(
        resource=resource,
        id=PROBE_ID,
        mode=LockMode.EXCLUSIVE,
        ttl_ms=1,
        owner=PROBE_ID,
        context="",
        metadata="{}",
        result_ttl_ms=1,
    )
