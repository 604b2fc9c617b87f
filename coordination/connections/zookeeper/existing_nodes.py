"""Applies a store's ACL to the nodes that were created before the ACL was configured."""

from dataclasses import dataclass

from coordination.connections.zookeeper.errors import ZooKeeperDenied, ZooKeeperRefused
from coordination.connections.zookeeper.requests import (
    CheckVersion,
    Create,
    Exists,
    GetChildren,
    Multi,
    SetAcl,
    create_missing,
    with_ancestors,
)
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.exceptions import InvalidArgument

BATCH = 200
_NO_VERSION = -2


@dataclass(frozen=True, slots=True)
class AclChange:
    """The result of `apply_acl`: how many nodes got the ACL, and which ancestors were skipped."""

    nodes: int
    """How many nodes now have the store's ACL."""
    skipped: tuple[str, ...]
    """The ancestors that were left unchanged, because they belong to others as well."""


def apply_acl(store: ZooKeeperStore) -> AclChange:
    """Give the store's ACL to all of Concord's nodes. Idempotent, and safe while they are in use.

    Raises InvalidArgument if no ACL is configured or if it would lock this client out, and
    StoreUnavailable if the server is unreachable or denies a change.
    """
    if not store.security.username and not store.security.acl:
        raise InvalidArgument(
            f"ZooKeeper store {store.alias!r}: cannot apply an ACL, because no identity (user) is "
            "configured for it to allow. Set USERNAME and PASSWORD, or ACL, in its OPTIONS.",
            store=store.alias,
        )
    *ancestors, top = with_ancestors(f"{store.root}/concord")
    _check_own_access(store, [*ancestors, top])
    create_missing([*ancestors, top], store.execute)
    nodes = _apply_to_tree(store, top)
    while ancestors and _apply_to_ancestor(store, ancestors[-1]):
        ancestors.pop()
        nodes += 1
    return AclChange(nodes, tuple(ancestors))


def _check_own_access(store: ZooKeeperStore, paths: list[str]) -> None:
    """Raise InvalidArgument if the store's configured ACL would lock this client out.

    Once such an ACL is applied, only ZooKeeper's superuser can remove it. The check tries the ACL
    on a temporary node, in a transaction that always rolls back.
    """
    listed = zip(paths, store.execute(*map(Exists, paths)), strict=True)
    parent = max((path for path, exists in listed if exists), key=len, default="")
    trial = f"{parent}/concord-acl-trial"
    steps = (Create(path=trial), Create(path=f"{trial}/child"), CheckVersion(trial, _NO_VERSION))
    try:
        store.execute(Multi(steps))
    except ZooKeeperDenied as error:
        if f"{trial}/child" not in str(error):
            raise
        raise InvalidArgument(
            f"ZooKeeper store {store.alias!r}: the ACL would deny access to this client, so "
            "nothing was changed. Add the client's identity to ACL in the store's OPTIONS.",
            store=store.alias,
        ) from None


def _apply_to_tree(store: ZooKeeperStore, top: str) -> int:
    nodes, pending = 0, [top]
    while pending:
        paths = pending[-BATCH:]
        del pending[-BATCH:]
        # The ACL comes first, so that no other user can add a child after the listing.
        replies = store.execute(*map(SetAcl, paths), *map(GetChildren, paths))
        for path, reply in zip(paths, replies[len(paths) :], strict=True):
            if not isinstance(reply, ZooKeeperRefused):  # deleted since it was listed
                nodes += 1
                pending += [f"{path}/{name}" for name in reply[0]]
    return nodes


def _apply_to_ancestor(store: ZooKeeperStore, path: str) -> bool:
    """Set the store's ACL on `path`, an ancestor of Concord's nodes. Return whether it was set.

    The node is skipped if it has more than one child, since other applications may then use it, or
    if ZooKeeper denies access.
    """
    try:
        ((children, _),) = store.execute(GetChildren(path))
        if len(children) > 1:
            return False
        store.execute(SetAcl(path))
    except ZooKeeperDenied:
        return False
    return True
