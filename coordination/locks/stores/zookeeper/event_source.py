"""Reads lock events from ZooKeeper, for the importer that copies them into the database.

All events form one stream (a single shard). The importer numbers events from 1 and the ZooKeeper
event log from 0, so each position here is the log's position plus 1.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress

from coordination.base.observer.event_import.streams import entry_checksum
from coordination.connections.zookeeper.requests import Stat
from coordination.exceptions import CoordinationError
from coordination.locks.core.events import SESSION_BOUND, LockEvent
from coordination.locks.core.types import LockInfo, Resource
from coordination.locks.stores.event_source import (
    PARSE_ERRORS,
    UNREADABLE,
    LockEventPage,
    LockSnapshot,
    LockStreamEntry,
    StoredHolder,
    StoredLock,
    stored_holders,
)
from coordination.locks.stores.zookeeper.event_log import RawEvent
from coordination.locks.stores.zookeeper.event_nodes import try_decode_event
from coordination.locks.stores.zookeeper.store import EVENTS_MAX, ZooKeeperLocks
from coordination.runtime import clock

logger = logging.getLogger(__name__)

SHARD = 0
RECONCILE_S = 1.0
"""The minimum time between two checks for holders and waiters whose session has expired."""
RECONCILE_SHARE = 5
"""The check for expired sessions is slow with many locks, so the pause after each check is this
multiple of the time that the check took.
"""
SNAPSHOT_TRIES = 10
REQUESTER_EVENTS = ("lock.granted", "lock.waiting")
"""The event types that are recorded by the process that requested the lock.

The service name (`node`) of such an event therefore identifies the requester.
"""


class ZooKeeperLockEvents:
    """Reads the lock events of a ZooKeeper store, to be imported into the database.

    Implements `LockEventSource`.
    """

    shards = 1

    def __init__(self, locks: ZooKeeperLocks) -> None:
        self.alias = locks.alias
        self._locks = locks
        self._reconcile_at = 0.0

    def shard_of(self, _resource: Resource) -> int:
        """Return the same shard number for every resource, because this store has one event
        stream.
        """
        return SHARD

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, LockEventPage]:
        """Return a page of lock events, starting at the position in `after`.

        This store has one event stream (shard), so `after` has one entry. From time to time, this
        call also records events for holders and waiters whose ZooKeeper session has expired.
        """
        position = after[SHARD]
        entries = self._locks.entries(after=max(-1, position - 2), limit=limit + 1)
        contiguous = after_last_gap(entries)
        page = LockEventPage(
            entries=[_stream_entry(*entry) for entry in contiguous],
            # The importer uses this only at position 0. Later, it checks for the event at its
            # position.
            untrimmed=position == 0 and (not contiguous or contiguous[0][0] == 0),
            has_more=len(entries) > limit,
        )
        self._reconcile()
        return {SHARD: page}

    def _reconcile(self) -> None:
        """Record events for the lock holders and waiters whose ZooKeeper session expired.

        The next call to `read()` returns those events.
        """
        started_at = clock.monotonic()
        if started_at < self._reconcile_at:
            return
        try:
            self._locks.reconcile()
        except CoordinationError as error:
            logger.info(
                "Store %s: could not check for lock holders and waiters whose ZooKeeper session "
                "has expired; will retry: %s",
                self.alias,
                error,
            )
        now = clock.monotonic()
        self._reconcile_at = now + max(RECONCILE_S, RECONCILE_SHARE * (now - started_at))

    def live(self) -> list[Resource]:
        return self._locks.live_resources()

    def stored(self, resources: Sequence[Resource]) -> list[StoredLock]:
        holders = {each: self._holders(each) for each in self._locks.in_use(resources)}
        return [StoredLock(holders.get(each, ()), is_session_bound=True) for each in resources]

    def _holders(self, resource: Resource) -> list[StoredHolder]:
        try:
            return stored_holders(self._locks.info_with_expired(resource).holders)
        except PARSE_ERRORS:
            return [UNREADABLE]

    def snapshots(self, resources: Sequence[Resource]) -> list[LockSnapshot]:
        """Return the current state of the resources.

        A lock's nodes and their events are written atomically, but the nodes and the event log
        cannot be read atomically. Each resource is therefore read again until no event for it was
        recorded during the read.
        """
        snapshots: list[LockSnapshot] = []
        pending = list(resources)
        for _ in range(SNAPSHOT_TRIES):
            if not pending:
                break
            position = self._locks.last_position()
            infos = []
            for resource in pending:
                with suppress(*PARSE_ERRORS):
                    infos.append(self._locks.info_with_expired(resource))
            changed = self._changed(position)
            snapshots += [
                _snapshot(position, each) for each in infos if each.resource not in changed
            ]
            pending = [each for each in pending if each in changed]
        return snapshots

    def _changed(self, position: int) -> set[Resource]:
        """Return the resources that have an event after `position` in the ZooKeeper event log."""
        changed: set[Resource] = set()
        while entries := self._locks.entries(after=position):
            events = [_event(*entry) for entry in entries]
            changed |= {each.resource for each in events if each is not None}
            position = entries[-1][0]
            if len(entries) < EVENTS_MAX:
                break
        return changed


def after_last_gap(entries: Sequence[RawEvent]) -> Sequence[RawEvent]:
    """Return the event log entries after the last missing position, or all if none is missing.

    Positions can be missing while old events are being deleted.
    """
    begin = 0
    for at in range(1, len(entries)):
        if entries[at][0] != entries[at - 1][0] + 1:
            begin = at
    return entries[begin:]


def _snapshot(position: int, info: LockInfo) -> LockSnapshot:
    return LockSnapshot(position=position + 1, info=info, is_session_bound=True)


def _stream_entry(position: int, data: bytes, stat: Stat) -> LockStreamEntry:
    stamp = f"{stat.czxid} {stat.ctime_ms} ".encode()
    return LockStreamEntry(
        position=position + 1,
        checksum=entry_checksum(stamp + data),
        event=_event(position, data, stat),
    )


def _event(position: int, data: bytes, stat: Stat) -> LockEvent | None:
    event = try_decode_event(position, data, stat)
    if event is None:
        return None
    fields = dict(event.fields)
    try:
        if isinstance(fields.get("metadata"), str):
            fields["metadata"] = json.loads(fields["metadata"])
    except ValueError:
        return None
    if event.kind in REQUESTER_EVENTS:
        fields["node"] = event.node
    if event.kind == "lock.granted":
        fields[SESSION_BOUND] = True
    return LockEvent(
        what=_event_type(event.kind, event.token),
        resource=event.resource,
        at_us=stat.ctime_ms * 1_000,
        node=event.node,
        id=event.id,
        token=event.token or 0,
        data=fields,
    )


def _event_type(kind: str, token: int | None) -> str:
    """Return the type under which an event is imported.

    This is `kind`, except that a `lock.granted` event without a fencing token becomes `lock.handed`
    (handed to a waiter but not yet confirmed). A grant has no token if it was written just after a
    ZooKeeper leader election. The client then writes the grant again, and only that second write
    gives it the lock.
    """
    return "lock.handed" if kind == "lock.granted" and token is None else kind
