"""The thread of a worker's main process, which reports what that worker has and has dropped.

Celery's timers would not do. They stop in a warm shutdown, a broker outage and a solo pool's task.
"""

import logging
import os
import secrets
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from typing import Any, Final

from coordination import conf, runtime
from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.core.row_header import RowHeader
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
        self._recent: deque[RowHeader] = deque()
        """The messages that it had at the last report, or has received since."""
        self._blocking: list[Any] = []
        self._restarts = 0
        self._last_sighting: WorkerSighting | None = None
        self._failing: set[str] = set()
        self._wakeup = threading.Event()
        self._is_stopping = False
        self._thread = runtime.start_thread(self._run, "concord-celery-leases", joined=False)

    def change_soon(self, using: str, change: RowChange) -> None:
        """Make a change once the database answers. The worker's event loop must not wait."""
        self._changes[using].append(change)
        self._wakeup.set()

    def note_received(self, row: RowHeader) -> None:
        """Note that this worker has received a message."""
        self._revoked.setdefault(row.using, set())
        self._recent.append(row)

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
        recent = [self._recent.popleft() for _ in range(len(self._recent))]
        listed = celery_compat.held_requests(self.consumer)
        held = [row for each in listed if (row := requests.row_of(each.request_dict))]
        self._renew_all(held, worker=self.name)
        # At a shutdown, Celery forgets its prefetched messages long before it returns them.
        forgotten = {*recent} - {*held} if celery_compat.is_shutting_down() else set()
        self._renew_all(forgotten, worker=None)
        self._recent.extend([*held, *forgotten])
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

    def _renew_all(self, rows: Collection[RowHeader], *, worker: str | None) -> None:
        for using in {row.using for row in rows}:
            ids = sorted(row.id for row in rows if row.using == using)
            renew = partial(ClaimedMessages(using, is_urgent=True).renew, ids, worker=worker)
            self._try(f"renew leases in {using!r}", renew)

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
        queues = list(self.consumer.app.amqp.queues.consume_from)
        restarts, last = self.consumer.restart_count, self._last_sighting
        if last is not None and restarts != self._restarts:
            # What a broken connection had prefetched is as lost as with a dead worker.
            broken = replace(last, worker=f"{self.name}:{restarts}", is_receiving=False)
            queue_workers.record(broken, queues)
        self._restarts = restarts
        self._last_sighting = sighting
        queue_workers.record(sighting, queues)
