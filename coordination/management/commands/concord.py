"""`manage.py concord <command>`: finds the command's module in `management/subcommands`.

A subcommand is a module with `add_arguments(parser)` and `handle(options)`; the first line of its
docstring is its help. `handle` may return an exit status: 1 says that something is bad. What could
not be done or told, as of a server that is down, ends with 2.
"""

from __future__ import annotations

import os
import pkgutil
import sys
from importlib import import_module
from types import ModuleType
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.db import DatabaseError, InterfaceError

from coordination.connections.database import StatementRefused
from coordination.connections.renewing import return_pooled_connections
from coordination.exceptions import CoordinationError
from coordination.management import subcommands

UNTOLD = 2


def subcommand_modules() -> dict[str, ModuleType]:
    """The module of each subcommand, by its name on the command line."""
    names = sorted(module.name for module in pkgutil.iter_modules(subcommands.__path__))
    return {
        name.replace("_", "-"): import_module(f"{subcommands.__name__}.{name}") for name in names
    }


class Command(BaseCommand):
    """Concord's commands under one name."""

    help = "Run and inspect Concord: observe, sweep, verify, resolve, move, ..."

    def add_arguments(self, parser: CommandParser) -> None:
        """Give every subcommand a parser of its own."""
        chosen = parser.add_subparsers(dest="subcommand", metavar="command", required=True)
        for name, module in subcommand_modules().items():
            text = (module.__doc__ or "").strip().partition("\n")[0]
            module.add_arguments(chosen.add_parser(name, help=text, description=text))

    def handle(self, *_args: Any, **options: Any) -> None:
        """Run the chosen subcommand; a status other than 0 ends the process with it."""
        return_pooled_connections()  # most subcommands only wait for their threads
        try:
            status = subcommand_modules()[options["subcommand"]].handle(options)
            sys.stdout.flush()
        except (CoordinationError, StatementRefused, DatabaseError, InterfaceError) as error:
            raise CommandError(str(error), returncode=UNTOLD) from error
        except BrokenPipeError:
            # Whoever reads has enough, as `head` has; what is left must not fail at the exit again.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            status = UNTOLD
        if status:
            sys.exit(status)
