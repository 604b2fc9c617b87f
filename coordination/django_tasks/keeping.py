"""Keeping results true while tasks run, and no longer than they are of use: a thread a process."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final

import django.db
from django.db import connections

from coordination.connections.deadlines import bounded
from coordination.connections.renewing import close_old_connections, return_pooled_connections
from coordination.django_tasks import results
from coordination.django_tasks.tables import TaskRow
from coordination.stopping import alongside

logger = logging.getLogger(__name__)

EVERY_S: Final = results.HEARD_FOR.total_seconds() / 4
FORGOTTEN_AT_ONCE, BATCHES_MAX = 1_000, 20


class ResultKeeper:
    """Tells of the tasks that this process performs, and forgets old results."""

    def __init__(self, using: str) -> None:
        """`using`: alias of the database of the results."""
        self.using = using
        self._mutex = threading.Lock()
        self._running: dict[str, str] = {}
        self._over = threading.Event()

    def running(self) -> AbstractContextManager[None]:
        """Do so during the block."""
        return alongside(self._run, name="concord-task-results", over=self._over)

    @contextmanager
    def telling_of(self, row: TaskRow) -> Iterator[None]:
        """The task is performed during the block."""
        with self._mutex:
            self._running[row.receipt] = row.pk
        try:
            yield
        finally:
            with self._mutex:
                del self._running[row.receipt]

    def step(self) -> None:
        """Tell and forget once. Raises what the database raises."""
        with self._mutex:
            running = dict(self._running)
        if running:
            results.hear(running, using=self.using)
        for _ in range(BATCHES_MAX):
            if results.forget(using=self.using, at_most=FORGOTTEN_AT_ONCE) < FORGOTTEN_AT_ONCE:
                break

    def _run(self) -> None:
        while not self._over.wait(EVERY_S):
            try:
                close_old_connections()
                with bounded(self.using):
                    self.step()
            except django.db.Error as error:
                logger.warning("results of tasks are not kept for now: %s", error)
            except Exception:
                logger.exception("Task results were not renewed or pruned; retrying.")
            return_pooled_connections()
        connections.close_all()
