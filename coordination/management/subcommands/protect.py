"""Apply a ZooKeeper store's ACL to the znodes that already exist."""

from argparse import ArgumentParser
from collections.abc import Iterator, Mapping
from typing import Any

from coordination import registry
from coordination.management.output import add_json_argument, write_report


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("store", metavar="STORE", help="Alias of a ZooKeeper store.")
    add_json_argument(parser)


def handle(options: Mapping[str, Any]) -> None:
    """Apply a ZooKeeper store's ACL to its existing nodes. Print the count and skipped paths."""
    store = registry.zookeeper_store(options["store"])
    # kazoo is optional. The call above raises NotSupportedByStore if it is not installed.
    from coordination.connections.zookeeper.existing_nodes import apply_acl

    change = apply_acl(store)
    report = {
        "store": store.alias,
        "nodes": change.nodes,
        "open_to_anyone": "world:anyone" in store.security.acl,
        "skipped": list(change.skipped),
    }
    write_report(options, report, _as_lines)


def _as_lines(report: Mapping[str, Any]) -> Iterator[str]:
    yield f"Nodes that now have the ACL of store {report['store']!r}: {report['nodes']}."
    if report["open_to_anyone"]:
        yield "The ACL includes world:anyone, so every client still has access."
    for path in report["skipped"]:
        yield f"{path} is unchanged, because it is shared with other applications."
