"""`manage.py concord <command>`: run the module of that name in `management/subcommands`.

A subcommand is a module that defines `add_arguments(parser)` and `handle(options)`. The first line
of its docstring is its help text. `handle` may return an exit status, where 1 means that the
command found a problem. A command that could not run, for example because a server is down, exits
with 2. A subcommand that runs an operator action also exits with the status of its result.
"""

from __future__ import annotations

import argparse
import copy
import os
import sys
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser

from coordination import conf
from coordination.base.celery_api import application
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db import application_name
from coordination.connections.django_db.lifecycle import return_pooled_connections
from coordination.exceptions import CoordinationError
from coordination.kernel.settings.parser import missing_node
from coordination.management.output import reserve_stdout
from coordination.management.pending_migrations import wait_for_migrations
from coordination.management.subcommands import load_subcommand, subcommand_names
from coordination.runtime.children import exit_handlers
from coordination.security.audit.api import collect_results
from coordination.security.audit.results import EXIT_COULD_NOT_RUN, ActionResult
from coordination.workers.celery.standby_board import StandbyBoard
from coordination.workers.supervisor import reloading
from coordination.workers.supervisor.roles import STANDBY_HOSTS

_TASK_RUNNERS = ("consume", "run-tasks", "worker")
"""The subcommands in which Django's connections are those of the site's own code."""
_BROKER_USERS = ("run", "sweep", "worker")
"""The subcommands that send to this node's Celery queues, or consume them."""


def _accept_after_subcommand(
    options: list[argparse.Action], subparser: argparse.ArgumentParser
) -> None:
    """Let a subcommand accept Django's own options, such as `--settings`, without listing them."""
    for option in options:
        if subparser._option_string_actions.keys().isdisjoint(option.option_strings):
            hidden = copy.copy(option)
            # A default would overwrite a value that was given before the subcommand.
            hidden.default = hidden.help = argparse.SUPPRESS
            subparser._add_action(hidden)


def _require_node(subcommand: str) -> None:
    if subcommand in _BROKER_USERS and application.has_broker() and not conf.has_node():
        raise CommandError(missing_node(f"`concord {subcommand}`"), returncode=EXIT_COULD_NOT_RUN)


def _worker_standby(subcommand: str) -> AbstractContextManager[None]:
    """Watch the queues of the waiting Celery workers, if `concord run` has chosen this process."""
    if subcommand not in STANDBY_HOSTS or (board := StandbyBoard.inherited()) is None:
        return nullcontext()
    from celery import current_app

    from coordination.workers.celery import standby
    from coordination.workers.celery import worker as celery_worker

    celery_worker.find_projects_app()
    return standby.WorkerStandby(current_app, board).in_background()


class Command(BaseCommand):
    """The `concord` management command, which dispatches to the subcommands."""

    help = "Run Concord's background processes, inspect its state and recover from failures."
    _named: frozenset[str] = frozenset()
    """The subcommands that the command line names. Without any, the parser needs all of them."""

    def run_from_argv(self, argv: list[str]) -> None:
        """Run the command line, without importing the other subcommands and their stores."""
        self._named = frozenset(argv[2:]).intersection(subcommand_names())
        application_name.set_own_process(is_own=self._named.isdisjoint(_TASK_RUNNERS))
        exit_handlers.share_with_children()
        super().run_from_argv(argv)

    def add_arguments(self, parser: CommandParser) -> None:
        """Add a subparser for each subcommand."""
        djangos_options = [action for action in parser._actions if action.dest != "help"]
        subparsers = parser.add_subparsers(dest="subcommand", metavar="command", required=True)
        for name in subcommand_names():
            if self._named and name not in self._named:
                subparsers.add_parser(name, help="")
                continue
            module = load_subcommand(name)
            summary = (module.__doc__ or "").strip().partition("\n")[0]
            subparser = subparsers.add_parser(name, help=summary, description=summary)
            module.add_arguments(subparser)
            _accept_after_subcommand(djangos_options, subparser)

    def execute(self, *args: Any, **options: Any) -> str | None:
        """Run the command. With `--reload`, watch it instead, so a failed check ends only that."""
        if options.get("reload") and not (reloading.is_watched() or options.get("dry_run")):
            watcher = reloading.CodeWatcher(restart_s=reloading.restart_limit_s(options))
            sys.exit(watcher.run())
        return super().execute(*args, **options)

    def handle(self, *_args: Any, **options: Any) -> None:
        """Run the selected subcommand, and exit with its status if that is not 0."""
        return_pooled_connections()  # most subcommands only wait for their threads
        application.import_projects_app()
        _require_node(options["subcommand"])
        with _worker_standby(options["subcommand"]):
            self._run_subcommand(options)

    def _run_subcommand(self, options: dict[str, Any]) -> None:
        if not options.get("once") and not wait_for_migrations(options["subcommand"]):
            return
        results: list[ActionResult] = []
        try:
            with reserve_stdout(options), collect_results("command") as results:
                status = load_subcommand(options["subcommand"]).handle(options)
            sys.stdout.flush()
        except (CoordinationError, *DATABASE_ERRORS) as error:
            of_action = max((result.exit_status for result in results), default=0)
            raise CommandError(str(error), returncode=of_action or EXIT_COULD_NOT_RUN) from error
        except BrokenPipeError:
            # The reader (`head`, for example) closed the pipe. Redirect stdout so that the flush at
            # exit does not fail again.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            status = EXIT_COULD_NOT_RUN
        for result in results:
            if result.exit_status > (status or 0):
                raise CommandError(result.summary, returncode=result.exit_status)
        if status:
            sys.exit(status)
