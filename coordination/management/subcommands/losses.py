"""List the data that stores have lost or changed settings have abandoned, or acknowledge it."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from coordination import conf
from coordination.connections.django_db import database
from coordination.exceptions import InvalidArgument
from coordination.health.doctor.report import problem_json
from coordination.health.losses import StoreLoss, acknowledge_loss, read_losses, read_moves
from coordination.health.rules.text_parts import concord_command
from coordination.management.command_origin import command_origin
from coordination.management.output import (
    add_json_argument,
    entry_lines,
    write_progress,
    write_report,
)
from coordination.security.audit.api import system_user


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of `manage.py concord losses`."""
    parser.add_argument(
        "--acknowledge",
        nargs=2,
        metavar=("STORE", "ID"),
        help="Acknowledge a loss or a move as it was listed. Later findings stay open.",
    )
    parser.add_argument("--reason", default="", help="Reason to record in the audit log.")
    add_json_argument(parser)


def handle(options: Mapping[str, Any]) -> int:
    """Acknowledge a loss if requested. Then list the open ones, and return 1 if there are any."""
    acknowledged = None
    if options["acknowledge"]:
        store, seen = options["acknowledge"]
        with command_origin():
            count = acknowledge_loss(store, seen, actor=system_user(), reason=options["reason"])
        if not count:
            raise InvalidArgument(
                f"{store!r} has no unacknowledged loss {seen}. Run `concord losses` again."
            )
        # The list may fail, and the operator must still learn that the loss is acknowledged.
        write_progress(options, f"Acknowledged the loss {seen} of {store}.")
        acknowledged = {"store": store, "id": seen}
    losses = read_moves(fresh=True)
    # Only an observer finds other losses, and it needs PostgreSQL.
    if database.is_postgresql(conf.current().transactions.using):
        losses += read_losses()
    report = {"losses": [_loss_json(loss) for loss in losses], "acknowledged": acknowledged}
    write_report(options, report, _as_lines)
    return int(bool(losses))


def _loss_json(loss: StoreLoss) -> dict[str, Any]:
    store = loss.problem.subject
    command = concord_command("losses", "--acknowledge", store, loss.seen)
    return {"store": store, "id": loss.seen} | problem_json(loss.problem) | {"command": command}


def _as_lines(report: Mapping[str, Any]) -> list[str]:
    lines = []
    for loss in report["losses"]:
        names = [f"Affected: {each['kind']} {each['name']}" for each in loss["affected"]]
        command = f"{loss['command']} --reason '…'"
        lines += entry_lines(loss["title"], loss["effect"], *names, loss["fix"], command)
    return lines or ["There is no unacknowledged loss."]
