"""Runs importers, observers and auditors in tests."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any, Protocol

from django.core.management import call_command
from django.db import connections

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.observing.cursors import CursorMoved
from coordination.observing.polling_loop import drain


class Steps(Protocol):
    """Any object with a `step` method: an importer, an observer or an auditor."""

    def step(self) -> int:
        """Process one batch and return its size."""


def fold(importer: Steps, observer: Steps) -> int:
    """Import and apply all pending events. Return how many were applied."""
    total = 0
    while drain(importer.step) + (folded := drain(observer.step)):
        total += folded
    return total


@contextmanager
def stepping(*makes: Callable[[], Steps], threads: int = 3) -> Iterator[None]:
    """During the block, call `step` repeatedly on each factory's result, in parallel threads."""
    done = threading.Event()

    def work() -> None:
        steps = [make().step for make in makes]
        try:
            while not done.is_set():
                for step in steps:
                    with suppress(CursorMoved):
                        step()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(threads) as pool:
        working = [pool.submit(work) for _ in range(threads)]
        try:
            yield
        finally:
            done.set()
    for each in working:
        each.result()


def observe_once() -> None:
    """Run `concord observe --once`."""
    call_command("concord", "observe", "--once")


def run_sql(sql: str, *values: Any) -> list[tuple[Any, ...]]:
    return database.run("default", Statement(sql, values))[0].rows
