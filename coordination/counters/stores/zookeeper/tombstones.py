"""Lists and removes the tombstones of deleted counters in ZooKeeper.

A counter's events and op id results are children of its znode, and are removed with it.
"""

from collections.abc import Iterator, Sequence
from operator import attrgetter
from random import shuffle
from typing import Any

from coordination import conf
from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.paths import quote_node_name, unquote_node_name
from coordination.connections.zookeeper.requests import (
    CheckVersion,
    Delete,
    GetChildren,
    GetData,
    Multi,
    Request,
    Step,
)
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.counters.stores.tombstones import PAGE_TOMBSTONES, Tombstone, unobserved_age_ms
from coordination.counters.stores.zookeeper.node import CounterNode
from coordination.runtime import clock

RESULTS_PER_REQUEST = 100


class ZooKeeperCounterTombstones:
    """Implements `CounterTombstones` for the counters under the znode `top`."""

    def __init__(self, store: ZooKeeperStore, top: str, *, until: float | None = None) -> None:
        """Without the deadline `until`, each request has its own."""
        self.alias = store.alias
        self._store = store
        self._top = top
        self._until = until

    def expired(self, age_ms: int) -> Iterator[Sequence[Tombstone]]:
        paths = self._children(self._top)
        shuffle(paths)  # A writer reads only the first page.
        for start in range(0, len(paths), PAGE_TOMBSTONES):
            page = paths[start : start + PAGE_TOMBSTONES]
            tombstones = []
            for path, reply in zip(page, self._execute(*map(GetData, page)), strict=True):
                if node := _expired_node(reply, age_ms):
                    name = unquote_node_name(path.rpartition("/")[2])
                    position = reply[1].mzxid if node.version else 0
                    tombstones.append(Tombstone(name, node.version, position))
            yield tombstones

    def remove(self, tombstones: Sequence[Tombstone]) -> list[str]:
        return [tombstone.name for tombstone in tombstones if self._remove(tombstone)]

    def remove_unobserved(self) -> None:
        """Remove some of the tombstones that no observer has removed."""
        page = next(self.expired(unobserved_age_ms()), ())
        # The newest may have the last imported event, whose absence would be reported as a loss.
        self.remove(sorted(page, key=attrgetter("position"))[:-1])

    def _remove(self, tombstone: Tombstone) -> bool:
        path = f"{self._top}/{quote_node_name(tombstone.name)}"
        (reply,) = self._execute(GetData(path))
        node = _expired_node(reply, 0)
        if node is None or node.version != tombstone.version:
            return False
        unchanged = [CheckVersion(path, reply[1].version), CheckVersion(f"{path}/{node.marker}", 0)]
        buckets = self._children(f"{path}/o")
        results = [result for bucket in buckets for result in self._children(bucket)]
        for start in range(0, len(results), RESULTS_PER_REQUEST):
            if not self._delete(results[start : start + RESULTS_PER_REQUEST], checks=unchanged):
                return False
        # A writer needs all of these znodes, so they go in one transaction.
        rest = [*buckets, *self._children(f"{path}/e"), *self._children(path), path]
        return self._delete(rest, checks=unchanged)

    def _delete(self, paths: Sequence[str], *, checks: Sequence[Step]) -> bool:
        (reply,) = self._execute(Multi([*checks, *map(Delete, paths)]))
        return not isinstance(reply, ZooKeeperRefused)

    def _children(self, path: str) -> list[str]:
        (reply,) = self._execute(GetChildren(path))
        if isinstance(reply, ZooKeeperRefused):
            return []
        return [f"{path}/{name}" for name in reply[0]]

    def _execute(self, *requests: Request) -> list[Any]:
        until = self._until or self._store.deadline(self._store.deadline_ms)
        return self._store.execute_until(until, *requests)


def _expired_node(reply: Any, age_ms: int) -> CounterNode | None:
    """Return the znode in a reply if it is a tombstone without holds or live op id results."""
    if isinstance(reply, ZooKeeperRefused):
        return None
    data, stat = reply
    if clock.time_ms() - stat.mtime_ms < max(age_ms, conf.current().op_id_ttl_ms):
        return None
    try:
        node = CounterNode.parse(data, initial=0)
    except ValueError, TypeError:
        return None  # The auditor reports a znode that Concord did not write.
    return node if node.marker and not node.held else None
