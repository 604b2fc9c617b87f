"""Deletes the ZooKeeper nodes that a test, or a test run, created under its own namespace."""

from coordination.connections.zookeeper.requests import Delete, GetChildren, Multi
from coordination.connections.zookeeper.store import ZooKeeperStore

DEADLINE_MS = 30_000


def delete_trees(store: ZooKeeperStore, *, starting_with: str) -> None:
    """Delete each child of the store's root whose name has this start, with all its descendants."""
    (listed,) = store.execute(GetChildren(store.root or "/"), deadline_ms=DEADLINE_MS)
    for name in () if isinstance(listed, Exception) else listed[0]:
        if name.startswith(starting_with):
            delete_tree(store, f"{store.root}/{name}")


def delete_tree(store: ZooKeeperStore, top: str) -> None:
    """Delete a node, if it exists, with all its descendants."""
    paths: list[str] = []
    level = [top]
    while level:
        paths += level
        replies = store.execute(*map(GetChildren, level), deadline_ms=DEADLINE_MS)
        level = [
            f"{parent}/{child}"
            for parent, reply in zip(level, replies, strict=True)
            if not isinstance(reply, Exception)  # a container node can vanish at any time
            for child in reply[0]
        ]
    store.execute(*(Multi([Delete(path)]) for path in reversed(paths)), deadline_ms=DEADLINE_MS)
