"""Show the status of the Paxos acceptors, bootstrap them, or repair one."""

from argparse import ArgumentParser
from collections.abc import Mapping
from typing import Any

from coordination.consensus import api, operations
from coordination.consensus.core.reserved_names import PAXOS
from coordination.consensus.operations import bootstrap
from coordination.consensus.stores.backends import quorum
from coordination.consensus.stores.paxos.store import PaxosRegisters
from coordination.management.command_origin import command_origin
from coordination.management.output import add_json_argument, write_report
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention, system_user
from coordination.security.audit.results import ONE_CHANGE

DEADLINE_MS = 10_000


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    actions = parser.add_mutually_exclusive_group()
    actions.add_argument(
        "--bootstrap",
        "--found",
        dest="found",
        action="store_true",
        help="Initialize the quorum. Run this once, while every acceptor is reachable.",
    )
    actions.add_argument(
        "--retire",
        metavar="STORE",
        help="Remove this acceptor's vote, for example before you restore it from a backup.",
    )
    actions.add_argument(
        "--admit",
        metavar="STORE",
        help="Wipe an acceptor that lost its data or was retired, and let it vote again.",
    )
    actions.add_argument(
        "--forget-before",
        type=int,
        metavar="PERIOD",
        help="Delete the registers of all periods below PERIOD. Everything that they decided "
        "must have finished.",
    )
    parser.add_argument("--reason", default="", help="Reason to record in the audit log.")
    add_json_argument(parser)


def handle(options: Mapping[str, Any]) -> int:
    """Run the requested action, then print each acceptor's status.

    Return 1 if fewer than a majority of the acceptors can vote.
    """
    registers = quorum()
    with command_origin():
        _run_action(registers, options)
    statuses = operations.acceptor_statuses(registers, deadline_ms=DEADLINE_MS)
    voters = sum(can_vote for _, can_vote, _ in statuses)
    acceptors = [
        {"alias": alias, "counts": can_vote, "detail": detail}
        for alias, can_vote, detail in statuses
    ]
    write_report(options, {"counting": voters, "acceptors": acceptors}, _as_lines)
    return 0 if voters > len(statuses) // 2 else 1


def _as_lines(report: Mapping[str, Any]) -> list[str]:
    return [
        f"{'good' if each['counts'] else 'BAD '}  {each['alias']}  {each['detail']}"
        for each in report["acceptors"]
    ]


def _run_action(registers: PaxosRegisters, options: Mapping[str, Any]) -> None:
    reason = options.get("reason", "")
    if options["found"]:
        bootstrap(registers, deadline_ms=DEADLINE_MS, reason=reason)
    elif alias := options["retire"]:
        operations.retire(registers, alias, deadline_ms=DEADLINE_MS, reason=reason)
    elif alias := options["admit"]:
        operations.admit(registers, alias, deadline_ms=DEADLINE_MS, reason=reason)
    elif (period := options["forget_before"]) is not None:
        with intervention(
            Action.FORGET_REGISTERS,
            object="acceptor",
            name=PAXOS,
            actor=system_user(),
            reason=reason,
            before={"period": period},
        ) as record:
            api.forget_before(period, using=PAXOS)
            record.counts = ONE_CHANGE
