"""The ZooKeeper paths of registers (values that can be set only once), and bulk operations."""

import zlib
from collections.abc import Callable, Iterator
from typing import Any

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.paths import quote_node_name, unquote_node_name
from coordination.connections.zookeeper.requests import (
    Delete,
    GetChildren,
    Multi,
    Request,
    create_missing,
    with_ancestors,
)
from coordination.consensus.core.types import Register

SHARDS = 64
"""The number of parent nodes over which one retention period's registers are spread, because
ZooKeeper limits a list of children to about one megabyte.
"""
BATCH = 100

SendRequests = Callable[..., list[Any]]


class RegisterTree:
    """The tree of ZooKeeper nodes that store registers (values that can be set only once).

    A register's path is ``<top>/<period>/<shard>/<key>``, where ``period`` numbers the group of
    registers that are deleted together.
    """

    def __init__(self, top: str) -> None:
        self.top = top

    def path(self, register: Register) -> str:
        """Return the path of a register's node."""
        shard = zlib.crc32(register.key.encode()) % SHARDS
        return f"{self.top}/{register.period}/{shard}/{quote_node_name(register.key)}"

    def periods(self, send: SendRequests) -> list[int]:
        """Return the period numbers that have a ZooKeeper node in this tree.

        Registers (write-once values) are grouped into numbered time periods for deletion. Each
        period's node is the parent of its registers.
        """
        return sorted(int(name) for name in children(self.top, send) if name.isdigit())

    def keys(self, send: SendRequests) -> Iterator[tuple[int, str]]:
        """Yield (period, key) for each write-once register in this tree.

        `period` numbers the group of registers that are deleted together.
        """
        for period in self.periods(send):
            for shard in children(f"{self.top}/{period}", send):
                for name in children(f"{self.top}/{period}/{shard}", send):
                    yield period, unquote_node_name(name)

    def remove(self, period: int, send: SendRequests) -> None:
        """Delete the ZooKeeper nodes of all write-once registers in the group numbered `period`."""
        period_path = f"{self.top}/{period}"
        for shard in children(period_path, send):
            shard_path = f"{period_path}/{shard}"
            names = children(shard_path, send)
            for start in range(0, len(names), BATCH):
                batch = names[start : start + BATCH]
                send(*[Multi((Delete(f"{shard_path}/{name}"),)) for name in batch])
            send(Multi((Delete(shard_path),)))
        send(Multi((Delete(period_path),)))


def make_parents(path: str, send: SendRequests) -> None:
    """Create the missing ancestors of a node."""
    create_missing(with_ancestors(path)[:-1], send)


def children(path: str, send: SendRequests) -> list[str]:
    """Return the names of a node's children, or an empty list if the node does not exist."""
    request: Request = GetChildren(path)
    (response,) = send(request)
    return [] if isinstance(response, ZooKeeperRefused) else list(response[0])
