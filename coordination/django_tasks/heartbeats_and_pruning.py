"""A thread in each task worker that sends heartbeats for running tasks and prunes old results."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final

import django.db
from django.db import connections

from coordination import runtime
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.lifecycle import (
    close_old_connections,
    return_pooled_connections,
)
from coordination.django_tasks import results
from coordination.django_tasks.tables import TaskRow
from coordination.runtime.shutdown import background_thread

logger = logging.getLogger(__name__)

INTERVAL_S: Final = results.HEARTBEAT_TIMEOUT.total_seconds() / 4
PRUNE_BATCH, BATCHES_MAX = 1_000, 20


class ResultMaintainer:
    """Renews the heartbeats of this process's running tasks, and deletes expired results."""

    def __init__(self, using: str) -> None:
        """Create a maintainer for the task results in the database alias `using`."""
        self.using = using
        self._mutex = runtime.mutex()
        self._running: dict[str, str] = {}
        self._stopped = threading.Event()

    def running(self) -> AbstractContextManager[None]:
        """Send heartbeats and delete expired results in a thread, during the `with` block."""
        return background_thread(self._run, name="concord-task-results", stop=self._stopped)

    @contextmanager
    def track(self, row: TaskRow) -> Iterator[None]:
        """Send heartbeats for this task during the block."""
        with self._mutex:
            self._running[row.receipt] = row.pk
        try:
            yield
        finally:
            with self._mutex:
                del self._running[row.receipt]

    def step(self) -> None:
        """Send heartbeats and prune results once. Database errors propagate."""
        with self._mutex:
            running = dict(self._running)
        if running:
            results.renew_heartbeats(running, using=self.using)
        for _ in range(BATCHES_MAX):
            if results.prune(using=self.using, at_most=PRUNE_BATCH) < PRUNE_BATCH:
                break

    def _run(self) -> None:
        while not self._stopped.wait(INTERVAL_S):
            try:
                close_old_connections()
                with statement_deadline(self.using):
                    self.step()
            except django.db.Error as error:
                logger.warning(
                    "Could not save task heartbeats or prune task results; retrying: %s", error
                )
            except Exception:
                logger.exception(
                    "Unexpected error while saving task heartbeats or pruning results; retrying."
                )
            return_pooled_connections()
        connections.close_all()
