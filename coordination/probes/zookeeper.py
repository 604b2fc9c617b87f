"""Whether a ZooKeeper store's nodes can be read and written; nothing is changed."""

from collections.abc import Sequence

from coordination.connections.zookeeper import ZooKeeperStore
from coordination.connections.zookeeper_errors import ZooKeeperRefused
from coordination.connections.zookeeper_requests import (
    Check,
    Children,
    Commit,
    Create,
    Delete,
    Exists,
    Get,
    Stat,
    Write,
    with_ancestors,
)

DEPTH = 3
"""Levels that are checked: Concord's top node, a node for each primitive, and the names."""
NODES_MAX = 100
"""Nodes that are checked on each level."""
LISTED_MAX = 1_000
"""A node with more children is not listed."""
_NO_VERSION = -2


def check_access(store: ZooKeeperStore) -> None:
    """Check a sample of the store's nodes. Raises StoreUnavailable, which names the denied node."""
    paths = ["", *with_ancestors(f"{store.root}/concord")]
    found = [True, *store.ask(*map(Exists, paths[1:]))]
    if not found[-1]:
        store.ask(_trial_create(paths[found.index(False) - 1]))
        return
    level = paths[-1:]
    for depth in range(DEPTH):
        nodes = _read(store, level)
        store.ask(*(_trial_create(path) for path, _ in nodes))
        if depth:  # the top node's data is never written
            store.ask(*(_trial_write(path) for path, _ in nodes))
        level = _children(store, [path for path, stat in nodes if stat.children <= LISTED_MAX])


def _read(store: ZooKeeperStore, paths: Sequence[str]) -> list[tuple[str, Stat]]:
    replies = zip(paths, store.ask(*map(Get, paths)), strict=True)
    return [(path, reply[1]) for path, reply in replies if not isinstance(reply, ZooKeeperRefused)]


def _children(store: ZooKeeperStore, paths: Sequence[str]) -> list[str]:
    """Return up to NODES_MAX children, about as many of each parent."""
    return [
        f"{path}/{name}"
        for path, reply in zip(paths, store.ask(*map(Children, paths)), strict=True)
        if not isinstance(reply, ZooKeeperRefused)
        for name in reply[0][: max(1, NODES_MAX // len(paths))]
    ]


def _trial_create(parent: str) -> Commit:
    """Return a commit that needs the create and delete permissions, and always rolls back."""
    path = f"{parent}/concord-doctor"
    return Commit((Create(path=path), Delete(path), Check(path, _NO_VERSION)))


def _trial_write(path: str) -> Commit:
    """Return a commit that needs the write permission, and always rolls back."""
    return Commit((Write(path, b"", _NO_VERSION), Check(f"{path}/concord-doctor", _NO_VERSION)))
