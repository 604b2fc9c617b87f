"""Compares each lock's holders and last token in its store with those that its events lead to."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from coordination.base.observer.guarantee_checks.audit_pass import AuditPass
from coordination.base.observer.guarantee_checks.checker_state import CheckerStateTable
from coordination.base.observer.guarantee_checks.store_comparer import StoreComparer
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import to_us
from coordination.kernel.violations import Finding
from coordination.locks.core.types import Resource, ResourceKind
from coordination.locks.observe.checker import LockAuditState
from coordination.locks.observe.holder_differences import (
    LockDifference,
    explain,
    find_difference,
    report_difference,
)
from coordination.locks.observe.postgresql_resync import emit_snapshot, local_aliases
from coordination.locks.stores.event_source import LockEventSource
from coordination.locks.stores.postgresql.holder_reader import read_stored

# `LockReconciler` restores a record with a gap from its store.
_MARK_GAP: Final = "UPDATE concord_lock_record SET gap = true WHERE key = %s"
# A held lock is always included. Only records that have not changed for a while are packed.
_RECENT_KEYS: Final = """
WITH given (fewest, since, most) AS (VALUES (%s::int, %s::timestamptz, %s::int))
(SELECT key FROM concord_lock_record ORDER BY changed_at DESC LIMIT (SELECT fewest FROM given))
UNION
(SELECT r.key FROM concord_packed_record b, unnest(b.concord_lock_record) r
    WHERE b.id = ANY(ARRAY(SELECT id FROM concord_packed_record
        WHERE source = 'concord_lock_record' ORDER BY highest DESC LIMIT 3))
    ORDER BY r.changed_at DESC LIMIT (SELECT fewest FROM given))
UNION
(SELECT key FROM concord_lock_record WHERE changed_at > (SELECT since FROM given)
    ORDER BY changed_at DESC LIMIT (SELECT most FROM given))
UNION
SELECT key FROM concord_lock_record WHERE until IS NOT NULL
"""


class LockComparer(StoreComparer[LockAuditState, LockDifference]):
    """Compares the locks of `sources`, and those in the database `using`."""

    state_table = CheckerStateTable("concord_lock_watch", LockAuditState)
    recent_keys_sql = _RECENT_KEYS

    def __init__(
        self, using: str, sources: Sequence[LockEventSource], *, is_paced: bool = True
    ) -> None:
        self._sources = {source.alias: source for source in sources}
        self._damaged: set[str] = set()
        super().__init__(using, [*self._sources, *local_aliases(using)], is_paced=is_paced)

    def differences(
        self, alias: str, states: Sequence[LockAuditState], audit_pass: AuditPass
    ) -> dict[str, LockDifference]:
        keys = (each.key.split(" ", 2) for each in states)
        resources = [Resource(ResourceKind(kind), name) for _, kind, name in keys]
        source, now_us = self._sources.get(alias), to_us(audit_pass.now)
        stored = source.stored(resources) if source else read_stored(self._using, resources)
        return {
            state.key: difference
            for state, lock in zip(states, stored, strict=True)
            if (difference := find_difference(state, lock, now_us=now_us))
        }

    def is_explained(
        self, difference: LockDifference, state: LockAuditState, event: StoreEvent
    ) -> bool:
        return explain(difference, state, event)

    def report(
        self, difference: LockDifference, state: LockAuditState, *, era: int | None
    ) -> list[Finding]:
        if era not in (None, state.era):
            # Its events may have been dropped. `PostgresLockResync` then emits a snapshot.
            difference.unexpected, difference.absent, difference.was_known = [], set(), True
        if difference.absent or difference.unexpected:
            self._damaged.add(state.key)
        return report_difference(difference, state)

    def after_save(self, audit_pass: AuditPass) -> None:
        """Make the records of damaged locks show the holders that are really in the store."""
        super().after_save(audit_pass)
        while self._damaged:
            key = self._damaged.pop()
            alias, kind, name = key.split(" ", 2)
            if alias in self._sources:
                database.run(self._using, Statement(_MARK_GAP, (key,)))
            else:
                emit_snapshot(self._using, alias, kind, name)
