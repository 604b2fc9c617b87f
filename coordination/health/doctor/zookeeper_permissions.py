"""Check that a ZooKeeper store's nodes can be read and written, without changing them."""

from collections.abc import Sequence

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.requests import (
    NO_VERSION,
    CheckVersion,
    Exists,
    GetChildren,
    GetData,
    Multi,
    SetData,
    Stat,
    trial_create,
    with_ancestors,
)
from coordination.connections.zookeeper.store import ZooKeeperStore

DEPTH = 3
"""How many levels of the znode tree are checked.

The levels are Concord's top znode, the znode of each primitive (such as counters), and the znode of
each named object.
"""
NODES_MAX = 100
"""The maximum number of znodes whose permissions are checked on each level of the tree."""
LISTED_MAX = 1_000
"""The permission check does not list the children of a znode that has more than this many."""


def check_access(store: ZooKeeperStore) -> None:
    """Check that this client may read and change a sample of the store's ZooKeeper nodes.

    If access to a node is denied, raises StoreUnavailable with that node's path.
    """
    paths = ["", *with_ancestors(f"{store.root}/concord")]
    exists = [True, *store.execute(*map(Exists, paths[1:]))]
    if not exists[-1]:
        store.execute(trial_create(paths[exists.index(False) - 1]))
        return
    level = paths[-1:]
    for depth in range(DEPTH):
        nodes = _read(store, level)
        store.execute(*(trial_create(path) for path, _ in nodes))
        if depth:  # the top node's data is never written
            store.execute(*(_trial_write(path) for path, _ in nodes))
        level = _children(store, [path for path, stat in nodes if stat.children <= LISTED_MAX])


def _read(store: ZooKeeperStore, paths: Sequence[str]) -> list[tuple[str, Stat]]:
    replies = zip(paths, store.execute(*map(GetData, paths)), strict=True)
    return [(path, reply[1]) for path, reply in replies if not isinstance(reply, ZooKeeperRefused)]


def _children(store: ZooKeeperStore, paths: Sequence[str]) -> list[str]:
    """Return the paths of up to `NODES_MAX` child znodes, sampled evenly from the parent
    `paths`.
    """
    return [
        f"{path}/{name}"
        for path, reply in zip(paths, store.execute(*map(GetChildren, paths)), strict=True)
        if not isinstance(reply, ZooKeeperRefused)
        for name in reply[0][: max(1, NODES_MAX // len(paths))]
    ]


def _trial_write(path: str) -> Multi:
    """Return a ZooKeeper transaction that tests the write permission, and rolls back."""
    return Multi(
        (SetData(path, b"", NO_VERSION), CheckVersion(f"{path}/concord-doctor", NO_VERSION))
    )
