"""Run a handler for each message of a queue, until stopped."""

import sys
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Callable, Mapping
from typing import Any

from django.core.management.base import CommandError
from django.utils.module_loading import import_string

from coordination.queues.api import queue


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("queue", help="Name of the queue.")
    parser.add_argument(
        "--handler", required=True, help="Dotted path of the function to call with each delivery."
    )
    parser.add_argument(
        "--concurrency",
        type=parse_concurrency,
        default=4,
        help="Number of messages to handle at once, each in its own thread (default: 4).",
    )
    parser.add_argument(
        "--using", help="Alias of the queue's store (default: the store that ROUTES selects)."
    )


def handle(options: Mapping[str, Any]) -> None:
    """Consume until SIGTERM or SIGINT, then finish the messages that are being handled."""
    handler = _import_handler(options["handler"])
    source_queue = queue(options["queue"], using=options["using"])
    concurrency = options["concurrency"]
    # Print the queue's name, because a consumer with a mistyped name would wait silently forever.
    sys.stdout.write(
        f"consuming {source_queue.name!r} on {source_queue.store.alias!r}, "
        f"concurrency {concurrency}\n"
    )
    sys.stdout.flush()
    source_queue.run(handler, concurrency=concurrency)


def _import_handler(path: str) -> Callable[[Any], object]:
    try:
        handler = import_string(path)
    except ImportError as error:
        raise CommandError(f"--handler {path!r} cannot be imported: {error}") from error
    if not callable(handler):
        raise CommandError(
            f"--handler {path!r} is not callable. Pass the dotted path of a function."
        )
    function: Callable[[Any], object] = handler
    return function


def parse_concurrency(text: str) -> int:
    """Parse the value of `--concurrency`."""
    if not text.isdecimal() or not 1 <= int(text) <= 1000:
        raise ArgumentTypeError(f"must be from 1 to 1000, not {text!r}")
    return int(text)
