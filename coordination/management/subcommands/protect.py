"""Apply a ZooKeeper store's ACL to the znodes that already exist."""

from argparse import ArgumentParser
from collections.abc import Mapping
from typing import Any

from coordination import registry
from coordination.management.output import write_lines


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("store", metavar="STORE", help="Alias of a ZooKeeper store.")


def handle(options: Mapping[str, Any]) -> None:
    """Apply a ZooKeeper store's ACL to its existing nodes. Print the count and skipped paths."""
    store = registry.zookeeper_store(options["store"])
    # kazoo is optional. The call above raises NotSupportedByStore if it is not installed.
    from coordination.connections.zookeeper.existing_nodes import apply_acl

    change = apply_acl(store)
    write_lines(f"Nodes that now have the ACL of store {store.alias!r}: {change.nodes}.")
    if "world:anyone" in store.security.acl:
        write_lines("The ACL includes world:anyone, so every client still has access.")
    for path in change.skipped:
        write_lines(f"{path} is unchanged, because it is shared with other applications.")
