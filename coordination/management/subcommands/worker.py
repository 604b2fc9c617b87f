"""Run one Celery worker, also in a project without a Celery app. `concord run` starts these."""

import os
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Mapping
from typing import Any

from django.core.management.base import CommandError

from coordination.base.celery_api import application
from coordination.management.subcommands.consume import parse_concurrency
from coordination.workers.celery import worker as celery_worker
from coordination.workers.heartbeats.sender import host

TASK_MODULE = "coordination.tasks"
LOG_LEVELS = ("ERROR", "WARNING", "INFO", "DEBUG")
"""Celery's log level for each value of `--verbosity`."""


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "--queues",
        type=parse_names,
        required=True,
        help="Celery queues to consume, separated by commas.",
    )
    parser.add_argument(
        "--concurrency",
        type=parse_concurrency,
        default=2,
        help="Number of Celery tasks to run at once (default: 2).",
    )
    parser.add_argument(
        "--hostname",
        help="Name of the worker. The machine's name is appended unless the name contains @ "
        "(default: worker-PID).",
    )
    parser.add_argument(
        "--on-demand",
        action="store_true",
        help="Start the worker and its pool only when the first Celery task arrives.",
    )


def parse_names(text: str) -> list[str]:
    """Parse names that are separated by commas or spaces."""
    if names := text.replace(",", " ").split():
        return names
    raise ArgumentTypeError(f"needs at least one name, not {text!r}")


def handle(options: Mapping[str, Any]) -> int:
    """Run tasks until SIGTERM or SIGINT, then finish the tasks that are running."""
    if not application.has_broker():
        raise CommandError(f"Cannot start a worker: {application.NO_BROKER}.", returncode=2)
    name = options["hostname"] or f"worker-{os.getpid()}"
    return celery_worker.run_celery_worker(
        options["queues"],
        task_module=TASK_MODULE,
        hostname=name if "@" in name else f"{name}@{host()}",
        concurrency=options["concurrency"],
        log_level=LOG_LEVELS[options["verbosity"]],
        on_demand=options["on_demand"],
    )
