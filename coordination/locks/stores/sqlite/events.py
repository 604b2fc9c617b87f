"""Reads lock events from the SQLite lock file, for the importer.

All events form one stream (a single shard), and an event's position in it is its key in the `event`
table.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from coordination.base.observer.event_import.streams import page_from_rows
from coordination.connections.sqlite.sidecar import DEADLINE_MS
from coordination.kernel.settings.values import StoreSettings
from coordination.kernel.timestamps import from_us
from coordination.locks.core.events import LockEvent
from coordination.locks.core.types import ClaimState, LockInfo, Resource, ResourceKind
from coordination.locks.stores.event_source import (
    LockEventPage,
    LockSnapshot,
    StoredHolder,
    StoredLock,
)
from coordination.locks.stores.sqlite.lock_state import SELECT_CLAIMS, claim_from_row
from coordination.locks.stores.sqlite.sidecar import sidecar_of
from coordination.runtime import clock

SHARD = 0
REQUESTER_EVENTS = ("lock.granted", "lock.waiting")
"""The event types that are recorded by the process that requested the lock.

The service name (`node`) of such an event therefore identifies the requester.
"""

SELECT_EVENTS = """
SELECT position, kind, object, name, at_us, node, data FROM event
WHERE position >= ? ORDER BY position LIMIT ?
"""
FIRST = "SELECT min(position) FROM event"
LAST = "SELECT coalesce(max(position), 0) FROM event"
LIVE = "SELECT DISTINCT kind, name FROM claim"
TOKEN = "SELECT coalesce(max(token), 0) FROM clock"  # noqa: S105
HOLDERS = """
SELECT call, token, mode, capacity, owner, until_us FROM claim
WHERE kind = ? AND name = ? AND state = 'held'
"""

_Row = tuple[int, str, str, str, int, str, str]


class SqliteLockEvents:
    """Implements `LockEventSource` for SQLite.

    It reads through its own connection, so that it never blocks a lock operation.
    """

    shards = 1

    def __init__(self, settings: StoreSettings) -> None:
        options: Mapping[str, Any] = settings.options
        self.alias = settings.alias
        self._deadline_ms: int = options.get("deadline_ms", DEADLINE_MS)
        self._sidecar = sidecar_of(settings)

    def shard_of(self, _resource: Resource) -> int:
        """Return the same shard number for every resource, because this store has one event
        stream.
        """
        return SHARD

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, LockEventPage]:
        """Read the page of this store's only event stream in one SQLite transaction."""
        with self._sidecar.transaction(self._deadline_ms, reads=True) as db:
            rows = db.execute(SELECT_EVENTS, (after[SHARD], limit + 1)).fetchall()
            ((first,),) = db.execute(FIRST)
        return {SHARD: page_from_rows(rows, _event, first=first, limit=limit)}

    def live(self) -> list[Resource]:
        with self._sidecar.transaction(self._deadline_ms, reads=True) as db:
            rows = db.execute(LIVE).fetchall()
        return [
            Resource(ResourceKind(kind), name) for kind, name in rows if kind in set(ResourceKind)
        ]

    def stored(self, resources: Sequence[Resource]) -> list[StoredLock]:
        with self._sidecar.transaction(self._deadline_ms, reads=True) as db:
            ((token,),) = db.execute(TOKEN)
            found = (db.execute(HOLDERS, (each.kind.value, each.name)) for each in resources)
            return [StoredLock([StoredHolder(*row) for row in rows], token) for rows in found]

    def snapshots(self, resources: Sequence[Resource]) -> list[LockSnapshot]:
        """Return the state of the resources, all read in one transaction."""
        snapshots: list[LockSnapshot] = []
        with self._sidecar.transaction(self._deadline_ms, reads=True) as db:
            ((last,),) = db.execute(LAST)
            for each in resources:
                with suppress(ValueError):  # written by a newer version of Concord
                    snapshots.append(LockSnapshot(position=last, info=self._info(db, each)))
        return snapshots

    def _info(self, db: sqlite3.Connection, resource: Resource) -> LockInfo:
        rows = db.execute(SELECT_CLAIMS, (resource.kind.value, resource.name))
        claims = [claim_from_row(row).to_claimant() for row in rows]
        holders = [each for each in claims if each.state is not ClaimState.WAITING]
        return LockInfo(
            resource=resource,
            store=self.alias,
            at=from_us(clock.time_ns() // 1_000),
            holders=tuple(sorted(holders, key=lambda each: each.token or 0)),
            waiters=tuple(each for each in claims if each.state is ClaimState.WAITING),
        )


def _event(row: _Row) -> LockEvent | None:
    _position, event_type, kind, name, at_us, node, packed = row
    try:
        from_us(at_us)
        data = json.loads(packed)
        if event_type in REQUESTER_EVENTS:
            data["node"] = node
        return LockEvent(
            what=event_type,
            resource=Resource(ResourceKind(kind), name),
            at_us=at_us,
            node=node,
            id=str(data["id"]),
            token=int(data.get("token") or 0),
            data=data,
        )
    except ValueError, OverflowError, TypeError, KeyError, AttributeError:
        return None
