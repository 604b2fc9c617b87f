"""The thread of a worker's main process, which reports what that worker has and has dropped.

Celery's timers would not do. They stop in a warm shutdown, a broker outage and a solo pool's task.
"""

import logging
import os
import secrets
import threading
from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any, Final

from coordination import conf, runtime
from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.worker import requests
from coordination.celery_outbox.worker.repository import ClaimedMessages
from coordination.connections import celery_compat
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.runtime import clock

logger = logging.getLogger(__name__)

RENEW_S: Final = 3.0
PREFETCH_MAX: Final = 2**31 - 1

RowChange = Callable[[ClaimedMessages], None]


class WorkerLeases:
    """Renews one worker's leases, and makes its main process's changes to rows."""

    def __init__(self, consumer: Any) -> None:
        self.consumer = consumer
        self.name = f"{consumer.hostname[:200]}:{os.getpid()}:{secrets.token_hex(4)}"
        self._started_at = clock.monotonic()
        self._changes: dict[str, deque[RowChange]] = defaultdict(deque)
        self._revoked: dict[str, set[str]] = {conf.current().transactions.using: set()}
        """The revocations that each database of this worker's messages knows of."""
        self._blocking: list[Any] = []
        self._failing: set[str] = set()
        self._wakeup = threading.Event()
        self._is_stopping = False
        self._thread = runtime.start_thread(self._run, "concord-celery-leases", joined=False)

    def change_soon(self, using: str, change: RowChange) -> None:
        """Make a change once the database answers. The worker's event loop must not wait."""
        self._changes[using].append(change)
        self._wakeup.set()

    def note_database(self, using: str) -> None:
        """Note that this worker receives messages whose rows are in a database."""
        self._revoked.setdefault(using, set())

    def stop(self) -> None:
        """Report once more, as a worker that has returned its messages."""
        self._is_stopping = True
        self._wakeup.set()
        self._thread.join(RENEW_S)

    def _run(self) -> None:
        renew_at, is_last = 0.0, False
        while not is_last:
            self._wakeup.clear()
            is_last = self._is_stopping
            for using in list(self._changes):
                self._try(f"end tasks in {using!r}", self._apply_changes, using)
            if is_last or clock.monotonic() >= renew_at:
                renew_at = clock.monotonic() + RENEW_S
                self._try("list its tasks", self._report)
            self._wakeup.wait(0 if is_last else renew_at - clock.monotonic())

    def _report(self) -> None:
        ids = defaultdict(list)
        for request in celery_compat.held_requests(self.consumer):
            if (row := requests.row_of(request.request_dict)) is not None:
                ids[row.using].append(row.id)
        for using, held in ids.items():
            self._try(f"renew leases in {using!r}", self._renew, using, held)
        self._try("announce its queues", self._announce)
        revoked = celery_compat.revoked_ids()
        for using in list(self._revoked):
            self._try(f"revoke tasks in {using!r}", self._revoke, using, revoked)

    def _try(self, action: str, call: Callable[..., None], *args: object) -> None:
        try:
            call(*args)
        except Exception as error:  # this thread must outlast any error
            if action not in self._failing:
                is_bug = not isinstance(error, DATABASE_ERRORS)
                logger.warning("The worker could not %s: %s", action, error, exc_info=is_bug)
            self._failing.add(action)
        else:
            self._failing.discard(action)

    def _apply_changes(self, using: str) -> None:
        changes = self._changes[using]
        until = clock.monotonic() + RENEW_S
        while changes and clock.monotonic() < until:
            changes[0](ClaimedMessages(using))
            changes.popleft()
        if changes:
            self._wakeup.set()

    def _renew(self, using: str, ids: list[str]) -> None:
        ClaimedMessages(using, is_urgent=True).renew(sorted(ids), worker=self.name)

    def _revoke(self, using: str, revoked: set[str]) -> None:
        ClaimedMessages(using).revoke(sorted(revoked - self._revoked[using]))
        self._revoked[using] = revoked

    def _announce(self) -> None:
        blocking = celery_compat.requests_blocking_the_loop(self.consumer)
        is_blocked = any(request in self._blocking for request in blocking)
        self._blocking = blocking
        is_leaving = self._is_stopping or celery_compat.is_shutting_down()
        prefetch = celery_compat.prefetch_count(self.consumer) or PREFETCH_MAX
        sighting = WorkerSighting(
            worker=self.name,
            up_us=round((clock.monotonic() - self._started_at) * 1_000_000),
            prefetch=0 if self._is_stopping else min(prefetch, PREFETCH_MAX),
            is_receiving=not is_blocked and not is_leaving,
        )
        queue_workers.record(sighting, list(self.consumer.app.amqp.queues.consume_from))
