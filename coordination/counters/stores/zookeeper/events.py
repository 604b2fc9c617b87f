"""Reads the events of all ZooKeeper counters as one stream, ordered by transaction id (zxid).

Each counter has its own event nodes, and reading many nodes is not atomic, so a single scan could
miss an event that is older than one it saw. The reader therefore scans the counters twice. A page
ends at the newest change of the first scan, because the second scan is sure to see every event up
to that change.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from coordination.base.observer.event_import.streams import entry_checksum
from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.paths import quote_node_name, unquote_node_name
from coordination.connections.zookeeper.requests import GetChildren, GetData, Stat, Sync
from coordination.counters.core.types import CounterReading, TombstoneReading
from coordination.counters.stores.event_source import (
    CounterChangeEvent,
    CounterShardKey,
    CounterStreamEntry,
    CounterStreamPage,
)
from coordination.counters.stores.zookeeper.node import CounterNode
from coordination.counters.stores.zookeeper.store import BATCH, EVENTS_KEPT, ZooKeeperCounterStore
from coordination.kernel.timestamps import from_us

SHARD = 0


class _ListedCounter(NamedTuple):
    """A counter's ZooKeeper node and value, and the transaction id (zxid) of its last write."""

    path: str
    name: str
    reading: CounterReading
    zxid: int


class ZooKeeperCounterEvents:
    """Reads the events of a ZooKeeper store's counters, to be imported into the database.

    Implements `CounterEventSource`.
    """

    shards = 1

    def __init__(self, counters: ZooKeeperCounterStore) -> None:
        self.alias = counters.alias
        self._counters = counters

    def shard_of(self, _name: str) -> int:
        """Return 0: the events of all counters in ZooKeeper are read as one stream."""
        return SHARD

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, CounterStreamPage]:
        """Return a page of counter events, starting at the transaction id (zxid) in `after`.

        Both `after` and the result are keyed by stream number. ZooKeeper has only stream 0.
        """
        position = after[SHARD]
        cells = self._list_counters()
        newest = max((cell.zxid for cell in cells), default=0)
        if newest > position:
            cells = self._list_counters()
        entries: list[CounterStreamEntry] = []
        for cell in cells:
            if cell.zxid >= position:
                entries += self._events(cell, position)
        # The cap may have dropped all events up to `newest` since. An empty page would mean a loss.
        newest = max(newest, min((each.position for each in entries), default=0))
        entries = [each for each in entries if position <= each.position <= newest]
        entries.sort(key=lambda each: each.position)
        page = CounterStreamPage(
            entries=entries[: limit + 1],
            untrimmed=all(cell.reading.version <= EVENTS_KEPT for cell in cells),
            has_more=len(entries) > limit,
        )
        return {SHARD: page}

    def live(self) -> list[str]:
        cells = self._list_counters()
        return [cell.name for cell in cells if not isinstance(cell.reading, TombstoneReading)]

    def states(self, cells: Sequence[CounterShardKey]) -> Mapping[CounterShardKey, CounterReading]:
        # Sync first: a lagging server would return old values, which look like lost writes.
        self._execute(Sync(self._counters.top))
        paths = [f"{self._counters.top}/{quote_node_name(cell.name)}" for cell in cells]
        found = dict(self._stored(paths))
        return {
            cell: found[path].reading
            for cell, path in zip(cells, paths, strict=True)
            if path in found
        }

    def _list_counters(self) -> list[_ListedCounter]:
        top = self._counters.top
        _, listed = self._execute(Sync(top), GetChildren(top))
        if isinstance(listed, ZooKeeperRefused):
            return []
        return [cell for _, cell in self._stored([f"{top}/{name}" for name in listed[0]])]

    def _stored(self, paths: Sequence[str]) -> Iterable[tuple[str, _ListedCounter]]:
        for at in range(0, len(paths), BATCH):
            batch = paths[at : at + BATCH]
            for path, reply in zip(batch, self._execute(*map(GetData, batch)), strict=True):
                if not isinstance(reply, ZooKeeperRefused):
                    data, stat = reply
                    name = unquote_node_name(path.rpartition("/")[2])
                    yield path, _ListedCounter(path, name, _reading(data), stat.mzxid)

    def _events(self, cell: _ListedCounter, position: int) -> list[CounterStreamEntry]:
        """Read a counter's events, newest first, back to the ZooKeeper transaction id `position`.

        If older events have been deleted, add a placeholder entry without an event, which tells the
        event importer that events were lost.
        """
        found: list[CounterStreamEntry] = []
        last = cell.reading.version
        for top in range(last, 0, -BATCH):
            versions = range(top, max(0, top - BATCH), -1)
            replies = self._execute(*(GetData(f"{cell.path}/e/{version}") for version in versions))
            for version, reply in zip(versions, replies, strict=True):
                if isinstance(reply, ZooKeeperRefused):
                    older = replies[top - version :]
                    if not all(isinstance(each, ZooKeeperRefused) for each in older):
                        continue  # Trimming leaves no hole. The auditor reports this one.
                    if found and position:
                        lost = CounterStreamEntry(
                            position=found[-1].position - 1, checksum="", event=None
                        )
                        found.append(lost)
                    return found
                data, stat = reply
                if stat.czxid < position:
                    return found
                found.append(_parse_entry(cell.name, version, data, stat))
        return found

    def _execute(self, *requests: Any) -> list[Any]:
        zookeeper = self._counters.zookeeper
        return zookeeper.execute(*requests, deadline_ms=self._counters.deadline_ms)


def _reading(data: bytes) -> CounterReading:
    try:
        node = CounterNode.parse(data, initial=0)
        reading_class = TombstoneReading if node.marker else CounterReading
        return reading_class(int(node.stored_value), int(node.version))
    except ValueError, TypeError:
        # Concord did not write this node. Return a version that no counter can have.
        return CounterReading(0, -1)


def _parse_entry(name: str, version: int, data: bytes, stat: Stat) -> CounterStreamEntry:
    return CounterStreamEntry(
        position=stat.czxid,
        checksum=entry_checksum(f"{stat.ctime_ms} ".encode() + data),
        event=_event(name, version, data, stat),
    )


def _event(name: str, version: int, data: bytes, stat: Stat) -> CounterChangeEvent | None:
    try:
        fields = json.loads(data)
        at_us = stat.ctime_ms * 1_000
        from_us(at_us)
        return CounterChangeEvent(
            kind=fields.pop("kind"),
            name=name,
            at_us=at_us,
            node=fields.pop("node"),
            id=fields.pop("id"),
            version=version,
            before=int(fields.pop("before")),
            after=int(fields.pop("after")),
            note=fields,
        )
    except ValueError, OverflowError, TypeError, KeyError, AttributeError:
        return None
