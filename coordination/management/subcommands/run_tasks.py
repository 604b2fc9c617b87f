"""Run the Django tasks (`TASKS`) that a QueueBackend enqueued, until stopped."""

from __future__ import annotations

from argparse import ArgumentParser
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError

from coordination.management.output import write_progress
from coordination.management.subcommands.consume import (
    add_consumer_arguments,
    parse_seconds,
    with_given_options,
)

if TYPE_CHECKING:
    from coordination.django_tasks.backend import QueueBackend


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "queues",
        nargs="*",
        help="The `queue_name` values to run tasks from (default: the backend's QUEUES).",
    )
    parser.add_argument(
        "--backend", default="default", help="Alias of the backend in TASKS (default: 'default')."
    )
    add_consumer_arguments(parser, "tasks to run at once for each queue")
    parser.add_argument(
        "--interrupt-after",
        type=parse_seconds,
        metavar="SECONDS",
        help="Raise `TaskInterrupted` in the tasks that still run this long after SIGTERM or "
        "Ctrl-C, so that they go back to their queues. Choose a few seconds less than your "
        "platform waits before it kills (default: never).",
    )
    parser.epilog = (
        "The backend's OPTIONS can set ATOMIC, TIMEOUT and POOL too, also for one queue. A flag "
        "overrides both, but not a task's own timeout."
    )


def handle(options: Mapping[str, Any]) -> None:
    """Run tasks until SIGTERM or SIGINT, then finish the tasks that are running."""
    backend = _load_backend(options["backend"])
    names = sorted({*options["queues"]} or backend.queues)
    unknown = [name for name in names if backend.queues and name not in backend.queues]
    if unknown:
        raise CommandError(f"{unknown[0]!r} is not one of the backend's QUEUES: {backend.queues}.")
    if not names:
        raise CommandError(
            "The backend's QUEUES is empty, which allows any queue, so the worker cannot tell "
            "which queues to run. Pass the queue names as arguments."
        )
    from coordination.django_tasks.backend_options import require_children, worker_options
    from coordination.django_tasks.worker import run_worker

    queues = {name: with_given_options(worker_options(backend, name), options) for name in names}
    for name, chosen in queues.items():
        require_children(chosen, queue=name, fix="Leave out --pool threads")
    for chosen in dict.fromkeys(queues.values()):
        alike = ", ".join(name for name in names if queues[name] == chosen)
        write_progress(
            options,
            f"running tasks from {alike} on {backend.store!r}, {chosen.describe()} per queue",
        )
    run_worker(backend, queues, interrupt_after_s=options["interrupt_after"])


def _load_backend(alias: str) -> QueueBackend:
    try:
        from coordination.django_tasks.backend import QueueBackend
        from coordination.django_tasks.framework import task_backends

        backend = task_backends[alias]
    except (ImportError, ImproperlyConfigured) as error:
        raise CommandError(str(error)) from error
    if not isinstance(backend, QueueBackend):
        raise CommandError(
            f"TASKS[{alias!r}] uses the backend {type(backend).__qualname__}. Set its BACKEND to "
            "coordination.django_tasks.QueueBackend."
        )
    return backend
