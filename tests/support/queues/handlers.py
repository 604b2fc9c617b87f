"""Handlers for a consumer in a separate process. They log what they do to a file."""

import os
from pathlib import Path

from coordination.queues.api import Delivery
from tests.support.waiting import pass_time

LOG = "TEST_QUEUE_LOG"


def told() -> Path:
    return Path(os.environ[LOG])


def write(line: str) -> None:
    """Append one line atomically."""
    with told().open("a") as file:
        file.write(f"{line}\n")


def record(message: Delivery) -> None:
    write(f"{message.body} {message.attempts}")


def slow(message: Delivery) -> None:
    write(f"begun {message.body}")
    pass_time(1)
    write(f"done {message.body}")
