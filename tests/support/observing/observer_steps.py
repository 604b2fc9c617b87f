"""Runs importers, observers and auditors in tests."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any, Protocol

from django.core.management import call_command
from django.db import connections
from django.utils import timezone

from coordination.base.observer.committer import EventCommitter
from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.feed import Feed
from coordination.base.observer.observer import Observer
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.projections import Projection
from coordination.base.observer.tables import Event
from coordination.base.observer.work_share import WorkShare
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement


class Steps(Protocol):
    """Any object with a `step` method: an importer, an observer or an auditor."""

    def step(self) -> int:
        """Process one batch and return its size."""


def committer_of(*projections: Projection, feed: Feed | None = None) -> EventCommitter:
    return EventCommitter(EventLog("default"), projections, feed)


def whole_share() -> WorkShare:
    """Return the share of an observer that runs alone."""
    return WorkShare("default")


def observer_of(*projections: Projection, feed: Feed | None = None) -> Observer:
    return Observer(committer_of(*projections, feed=feed), whole_share())


def add_overdue_row(kind: str, object_type: str, name: str, **data: Any) -> None:
    """Add an event row that has waited too long for the observer."""
    at = timezone.now() - timedelta(seconds=16)
    Event.objects.create(kind=kind, object=object_type, name=name, version=1, at=at, data=data)


def fold(importer: Steps, observer: Steps) -> int:
    """Import and apply all pending events. Return how many were applied."""
    total = 0
    while folded := drain(observer.step) + drain(importer.step):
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
