"""List the data that stores have lost or changed settings have abandoned, or acknowledge it."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from coordination import conf
from coordination.audit.api import system_user
from coordination.connections.django_db import database
from coordination.exceptions import InvalidArgument
from coordination.health.losses import acknowledge_loss, read_losses, read_moves
from coordination.health.rules.text_parts import concord_command
from coordination.management.command_origin import command_origin
from coordination.management.output import write_entry, write_lines


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of `manage.py concord losses`."""
    parser.add_argument(
        "--acknowledge",
        nargs=2,
        metavar=("STORE", "ID"),
        help="Acknowledge a loss or a move as it was listed. Later findings stay open.",
    )
    parser.add_argument("--reason", default="", help="Reason to record in the audit log.")


def handle(options: Mapping[str, Any]) -> int:
    """Acknowledge a loss if requested. Then list the open ones, and return 1 if there are any."""
    if options["acknowledge"]:
        store, seen = options["acknowledge"]
        with command_origin():
            count = acknowledge_loss(store, seen, actor=system_user(), reason=options["reason"])
        if not count:
            raise InvalidArgument(
                f"{store!r} has no unacknowledged loss {seen}. Run `concord losses` again."
            )
        write_lines(f"Acknowledged the loss {seen} of {store}.")
    losses = read_moves(fresh=True)
    # Only an observer finds other losses, and it needs PostgreSQL.
    if database.is_postgresql(conf.current().transactions.using):
        losses += read_losses()
    for loss in losses:
        problem = loss.problem
        command = concord_command("losses", "--acknowledge", problem.subject, loss.seen)
        names = [f"Affected: {each.kind} {each.name}" for each in problem.affected]
        lines = [problem.title, problem.effect, *names, problem.fix, f"{command} --reason '…'"]
        write_entry(*lines)
    if not losses:
        write_lines("There is no unacknowledged loss.")
    return int(bool(losses))
