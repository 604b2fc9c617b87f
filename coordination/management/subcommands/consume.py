"""Run a handler for each message of a queue, until stopped."""

import math
import threading
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from django.core.management.base import CommandError
from django.utils.module_loading import import_string

from coordination.management.output import write_progress
from coordination.queues.api import Queue, queue
from coordination.queues.client.consumer_options import ConsumerOptions, Pool
from coordination.queues.declared_consumers import declared_consumers
from coordination.runtime.shutdown import background_thread, stop_on_signal
from coordination.workers.heartbeats.sender import send_heartbeats_until
from coordination.workers.heartbeats.types import ProcessKind
from coordination.workers.supervisor.reloading import add_reload_argument


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("queue", help="Name of the queue.")
    parser.add_argument(
        "--handler",
        help="Dotted path of the function to call with each delivery (default: the function that "
        "`@consumer` declares for the queue). A declared function keeps its options, unless they "
        "are given here.",
    )
    parser.add_argument(
        "--using",
        help="Alias of the queue's store (default: that of the declared consumer, or else the "
        "store that ROUTES selects).",
    )
    add_consumer_arguments(parser, "messages to handle at once")


def add_consumer_arguments(parser: ArgumentParser, running: str) -> None:
    """Add the options of `Queue.run()`. `running` says what `--concurrency` counts."""
    parser.add_argument(
        "--concurrency", type=parse_concurrency, help=f"Number of {running} (default: 4)."
    )
    parser.add_argument(
        "--atomic",
        nargs="?",
        const=True,
        metavar="ALIAS",
        help="Run each one in a transaction that changes the database exactly once. Without an "
        "alias, that is the default database.",
    )
    parser.add_argument(
        "--timeout", metavar="SECONDS", help="Fail an attempt that takes longer (default: never)."
    )
    parser.add_argument(
        "--pool",
        choices=[each.value for each in Pool],
        help="Run them in threads (the default) or in child processes, which can crash without "
        "affecting other messages. A handler's child is killed at the timeout, and a task's child "
        "five seconds later, so that the task can clean up.",
    )
    add_reload_argument(parser)


def with_given_options(defaults: ConsumerOptions, options: Mapping[str, Any]) -> ConsumerOptions:
    """Return `defaults`, changed by the options of `add_consumer_arguments` that were given."""
    names = ("concurrency", "atomic", "timeout", "pool")
    return defaults.changed({name: options[name] for name in names if options[name] is not None})


def handle(options: Mapping[str, Any]) -> None:
    """Consume until SIGTERM or SIGINT, then finish the messages that are being handled."""
    from coordination.queues.client.consumer import prepared_consumer
    from coordination.queues.client.handlers import LoadedHandler

    source, _, defaults = _find_consumer(options)
    chosen = with_given_options(defaults, options)
    selection = {name: options[name] for name in ("queue", "handler", "using")}
    handler = LoadedHandler(partial(_find_function, selection), chosen.atomic)
    # Print the queue's name, because a consumer with a mistyped name would wait silently forever.
    write_progress(
        options, f"consuming {source.name!r} on {source.store.alias!r}, {chosen.describe()}"
    )
    ended, key = threading.Event(), f"{source.store.alias} {source.name}"
    send_heartbeats = partial(send_heartbeats_until, ended, ProcessKind.CONSUME, consumes=key)
    with (
        prepared_consumer(source, handler, chosen) as run,
        stop_on_signal() as stop,
        background_thread(send_heartbeats, name="concord-heartbeats", stop=ended),
    ):
        run(stop)


def _find_function(options: Mapping[str, Any]) -> Callable[[Any], object]:
    _, function, _ = _find_consumer(options)
    return function


def _find_consumer(
    options: Mapping[str, Any],
) -> tuple[Queue, Callable[[Any], object], ConsumerOptions]:
    """Return the queue, its handler, and the options with which that handler is declared."""
    path, using = options["handler"], options["using"]
    function = None if path is None else _import_handler(path)
    source, declared = queue(options["queue"], using=using), declared_consumers(strict=not path)
    matching = [
        each
        for each in declared.values()
        if each.queue == source.name and using in (None, each.store)
        if function in (None, each.function)
    ]
    if len(matching) > 1:
        stores = ", ".join(each.store for each in matching)
        raise CommandError(f"{source.name!r} has consumers on the stores {stores}. Pass --using.")
    if matching:
        return (
            queue(source.name, using=matching[0].store),
            matching[0].function,
            matching[0].options,
        )
    if function is None:
        known = ", ".join(f"{name!r} on {store!r}" for store, name in declared) or "none"
        raise CommandError(
            f"No consumer is declared for the queue {source.name!r} (declared: {known}). Put "
            "@consumer on a function in an app's consumers.py, or pass --handler."
        )
    return source, function, ConsumerOptions()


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


def parse_seconds(text: str) -> float:
    """Parse the value of an option that takes seconds."""
    try:
        seconds = float(text)
    except ValueError:
        seconds = math.nan
    if not 0 <= seconds < math.inf:
        raise ArgumentTypeError(f"must be a number of seconds, 0 or more, not {text!r}")
    return seconds


def parse_concurrency(text: str) -> int:
    """Parse the value of `--concurrency`."""
    if not text.isdecimal() or not 1 <= int(text) <= 1000:
        raise ArgumentTypeError(f"must be from 1 to 1000, not {text!r}")
    return int(text)
