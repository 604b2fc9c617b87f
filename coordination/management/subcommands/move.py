"""Raise a store's fencing tokens so that locks can move to it, and print the new route."""

from argparse import ArgumentParser
from collections.abc import Mapping
from typing import Any

from coordination.locks import operations
from coordination.locks.core.types import ResourceKind
from coordination.management.command_origin import command_origin
from coordination.management.output import add_json_argument, write_report

INSTRUCTIONS = """\
Store {store!r} now issues only fencing tokens greater than {floor}. That is above every token
that {sources} will issue within the next day.

1. Stop the processes that use these names, or make sure that the protected resources check
   fencing tokens. While old and new processes run side by side, they use different stores.
2. Within a day, deploy this as the first entry of COORDINATION["ROUTES"]:

       ("{primitive}", "{pattern}", "{store}"),
"""


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "primitive", choices=[kind.value for kind in ResourceKind], help="Type of the primitive."
    )
    parser.add_argument(
        "pattern", help="Pattern of the names to move, as in ROUTES, for example 'ledger:*'."
    )
    parser.add_argument("--to", required=True, metavar="STORE", help="Store to move the names to.")
    parser.add_argument(
        "--from",
        dest="sources",
        action="append",
        default=[],
        metavar="STORE",
        help="Store that holds the names now. Can be repeated (default: every store in ROUTES "
        "and DEFAULT).",
    )
    parser.add_argument("--reason", default="", help="Reason to record in the audit log.")
    add_json_argument(parser)


def handle(options: Mapping[str, Any]) -> None:
    """Make the target store issue higher fencing tokens than the stores that the locks move from.

    Then print the ROUTES entry that the operator must deploy. Raises CoordinationError if a store
    is unreachable.
    """
    with command_origin():
        raised = operations.raise_floor(
            options["to"], sources=tuple(options["sources"]), reason=options["reason"]
        )
    report = {
        "primitive": options["primitive"],
        "pattern": options["pattern"],
        "store": raised.store,
        "floor": raised.floor,
        "sources": ", ".join(raised.sources),
    }
    write_report(options, report, _as_lines)


def _as_lines(report: Mapping[str, Any]) -> list[str]:
    return [line.format_map(report) for line in INSTRUCTIONS.splitlines()]
