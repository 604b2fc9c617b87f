"""The threads that stand in for a worker's recorders while those cannot write."""

import logging
import math
import threading
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from coordination import runtime
from coordination.celery_outbox import address_reports
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.worker import broker_reports
from coordination.celery_outbox.worker.leases import WorkerLeases
from coordination.celery_outbox.worker.recorder import RENEW_S, DatabaseRecorder
from coordination.connections.celery import queues as celery_queues
from coordination.connections.celery.broker import TIMEOUT_S, broker_of
from coordination.exceptions import CoordinationError
from coordination.runtime import clock, native_threads

logger = logging.getLogger(__name__)

POLL_S: Final = 0.25
"""How long an ending may wait for the database before it is also left in the broker."""
OVERDUE_S: Final = RENEW_S + 1


class WorkerReporter:
    """Reports through the broker, and under gevent also renews leases while a task computes."""

    def __init__(
        self,
        app: Any,
        leases: WorkerLeases,
        *,
        recorders: Callable[[], Sequence[DatabaseRecorder]],
        receive_endings: Callable[[], None],
    ) -> None:
        self._app = app
        self._leases = leases
        self._recorders = recorders
        self._receive_endings = receive_endings
        self._unrecorded: set[str] = set()
        """The databases of the messages that have lately arrived, and will run without a claim."""
        self._in_outage: set[str] = set()
        """The databases for which messages have lately had to wait."""
        self._outage_at: dict[str, float] = defaultdict(lambda: -math.inf)
        self._reported_addresses: set[str] = set()
        self._runs_at: dict[str, float] = defaultdict(lambda: -math.inf)
        self._sighting_at: dict[str, float] = defaultdict(lambda: -math.inf)
        self._polled_at = clock.monotonic()
        self._stop = threading.Event()
        self._is_stopped = False
        self._thread = runtime.start_thread(self._run, "concord-celery-reporter", joined=False)
        if runtime.uses_greenlets():
            native_threads.repeat(self._renew_in_stall, interval_s=RENEW_S)

    def note_unrecorded(self, using: str) -> None:
        """Note a message that runs without a claim, so that the sweeper does not send it again."""
        self._unrecorded.add(using)
        self._leases.note_unrecorded()

    def note_outage(self, using: str) -> None:
        """Note that messages wait for a database, so that no drop passes for a wanted one."""
        self._in_outage.add(using)
        self._leases.note_outage()

    def stop(self) -> None:
        """Report what is left."""
        self._is_stopped = True
        self._stop.set()
        self._thread.join(TIMEOUT_S)

    def _run(self) -> None:
        is_last = False
        while not is_last:
            is_last = self._stop.wait(POLL_S)
            self._polled_at = clock.monotonic()
            try:
                self._receive_endings()  # the worker's loop stands still while it has no broker
                for recorder in self._recorders():
                    self._report_runs(recorder, is_last=is_last)
                    self._report_unrecorded(recorder.using, is_last=is_last)
                    self._report_outage(recorder.using, is_last=is_last)
                self._report_addresses()
            except CoordinationError as error:
                logger.debug("The worker could not report through the broker: %s", error)
                self._stop.wait(1)
            except Exception:  # this thread must outlast any error
                logger.exception("The worker could not report through the broker.")
                self._stop.wait(RENEW_S)

    def _report_runs(self, recorder: DatabaseRecorder, *, is_last: bool) -> None:
        now, using = clock.monotonic(), recorder.using
        is_ending_overdue = recorder.has_unreported(since=math.inf if is_last else now - POLL_S)
        is_lease_overdue = now > max(
            recorder.renewed_at + OVERDUE_S, self._runs_at[using] + RENEW_S
        )
        if not is_ending_overdue and not is_lease_overdue:
            return
        with recorder.take_unreported() as (endings, claimed):
            running = sorted(self._leases.running(using, claimed))
            if endings or running:
                name = self._leases.name
                broker_reports.send_runs(
                    self._app, using, worker=name, running=running, endings=endings
                )
                self._runs_at[using] = now

    def _report_unrecorded(self, using: str, *, is_last: bool) -> None:
        # A sighting also accounts for the messages of the following lease.
        now = clock.monotonic()
        if using in self._unrecorded and (is_last or now > self._sighting_at[using] + RENEW_S):
            leases = self._leases
            sighting = WorkerSighting(
                worker=leases.name, up_us=leases.up_us(), claims=False, is_receiving=True
            )
            broker_reports.send_sighting(self._app, using, sighting, leases.queues())
            self._unrecorded.discard(using)
            self._sighting_at[using] = now

    def _report_outage(self, using: str, *, is_last: bool) -> None:
        now = clock.monotonic()
        if using in self._in_outage and (is_last or now > self._outage_at[using] + RENEW_S):
            queues = self._leases.served()
            # A policy may delete a queue without consumers, but not one that was counted lately.
            count = partial(celery_queues.count_readable, names=queues)
            broker_of(self._app, reading=True).read(count, timeout_s=TIMEOUT_S)
            broker_reports.send_outage(self._app, using, worker=self._leases.name, queues=queues)
            self._in_outage.discard(using)
            self._outage_at[using] = now

    def _report_addresses(self) -> None:
        for address in self._leases.addresses.copy() - self._reported_addresses:
            address_reports.send(self._app, address)
            self._reported_addresses.add(address)

    def _renew_in_stall(self) -> bool:
        """Run in a native thread, without any of gevent's locks. Return whether to go on."""
        is_stalled = clock.monotonic() > self._polled_at + 4 * POLL_S
        for recorder in self._recorders() if is_stalled else ():
            with suppress(Exception):  # logging has such locks
                self._leases.renew_in_stall(recorder.using, recorder.open_claims.copy().values())
        return not self._is_stopped
