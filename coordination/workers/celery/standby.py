"""Stands in for Celery workers that have not started, because they have had no task yet.

The standby counts the messages in their queues, sends their heartbeats, and collects the
revocations that they would have received. Under `concord run`, it is a few threads of the sweeper.
"""

import logging
import os
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from typing import Any, Final
from weakref import WeakSet

from coordination import conf
from coordination.base.celery_api.backlog import count_messages
from coordination.connections.celery import control as celery_control
from coordination.connections.celery.broker import Broker
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.runtime.shutdown import background_thread, stop_on_signal
from coordination.workers.celery.standby_board import StandbyBoard
from coordination.workers.heartbeats.sender import INTERVAL_S, ProcessHeartbeat, host
from coordination.workers.heartbeats.types import ProcessKind, ProcessStatus, WaitingWorker

logger = logging.getLogger(__name__)

POLL_S: Final = 0.5
"""Neither broker announces a message without delivering it, so the standby counts them."""
TIMEOUT_S: Final = 3.0
FAILURES_MAX: Final = 3
"""How many polls in a row may fail on a broker that answers, before the workers start."""
START_S: Final = 30.0
"""How long the standby goes on sending the heartbeats of a worker that is starting."""
HANDOVER_S: Final = 1.0
"""How long the standby still listens for a ready worker, which subscribes a little later."""
_MISSING: Final = -1


class WorkerStandby:
    """Requests each worker of a board once its queues have a message, or cannot be counted."""

    def __init__(self, app: Any, board: StandbyBoard) -> None:
        self._app = app
        self._board = board
        self._started_at = clock.monotonic()
        self._heartbeats = {
            worker: ProcessHeartbeat(worker.name, partial(self._report, worker))
            for worker in board.workers
        }
        self._heartbeats_due_at = 0.0
        self._requested_at: dict[WaitingWorker, float] = {}
        self._released_at: dict[WaitingWorker, float] = {}
        self._reaches_broker = False
        self._has_announced = False
        self._declared_on: WeakSet[Any] = WeakSet()
        self._revocations: deque[object] = deque(maxlen=celery_control.REVOKED_MAX)
        """Those that are not on the board yet. It gets them only while a worker starts."""
        self._listener = celery_control.RevocationListener(app, self._add_revocation)

    @contextmanager
    def in_background(self) -> Iterator[None]:
        """Stand in for the workers during the block, while another process starts them."""
        stop = threading.Event()
        # Separate threads, so that a silent broker or database holds up only its own.
        loops: dict[str, Callable[[], object]] = {
            "queues": partial(self._watch, stop, self._is_needed),
            "heartbeats": partial(self._repeat, self._send_heartbeats, stop),
            "pulse": partial(self._repeat, self._board.beat, stop),
        }
        with ExitStack() as threads:
            threads.callback(self.deregister)
            for name, loop in loops.items():
                threads.enter_context(background_thread(loop, name=f"standby {name}", stop=stop))
            yield

    def wait_for_task(self) -> bool:
        """Return True once this process must become the worker, or False after a stop signal."""

        def keep_waiting() -> bool:
            if is_waiting := bool(self._waiting()):
                self._send_heartbeats()
            return is_waiting

        with stop_on_signal() as stop:
            self._watch(stop, keep_waiting)
        return not stop.is_set()

    def deregister(self) -> None:
        """Record the clean shutdown of the workers that never became ready."""
        for worker in self._represented():
            self._heartbeats[worker].deregister()

    def _waiting(self) -> list[WaitingWorker]:
        return [worker for worker in self._board.workers if not self._board.is_requested(worker)]

    def _represented(self) -> list[WaitingWorker]:
        return [worker for worker in self._board.workers if not self._board.is_released(worker)]

    def _is_starting(self, worker: WaitingWorker) -> bool:
        if not self._board.is_released(worker):
            return self._board.is_requested(worker)
        now = clock.monotonic()
        return now < self._released_at.setdefault(worker, now) + HANDOVER_S

    def _is_needed(self) -> bool:
        return bool(self._waiting()) or any(map(self._is_starting, self._board.workers))

    def _repeat(self, action: Callable[[], object], stop: threading.Event) -> None:
        while self._represented():
            action()
            if stop.wait(POLL_S):
                return

    def _watch(self, stop: threading.Event, is_needed: Callable[[], bool]) -> None:
        try:
            template = self._app.connection_for_read()
            # Other brokers count roughly, or not at all.
            if template.get_transport_cls().driver_type in ("redis", "amqp"):
                with closing(Broker(template, idle_max=1)) as broker:
                    self._poll_while(broker, stop, is_needed)
        except Exception as error:  # noqa: BLE001 - also a bad broker URL, which a worker reports
            logger.warning("Starting the workers, because their queues cannot be read: %s", error)
        if not stop.is_set():  # tasks may be waiting unseen
            for worker in self._waiting():
                self._request(worker)

    def _poll_while(
        self, broker: Broker, stop: threading.Event, is_needed: Callable[[], bool]
    ) -> None:
        for worker in self._waiting():
            if any(map(self._is_quorum, worker.queues)):  # only a worker sets up their delays
                self._request(worker)
        failures = 0
        while not stop.is_set() and is_needed():
            try:
                self._poll(broker, stop)
                failures = 0
            except CoordinationError as error:
                # A worker could do nothing in an outage either, and would be silent as well.
                if self._reaches_broker:
                    logger.info("Could not read the queues of the waiting workers: %s", error)
                self._reaches_broker = False
                failures = failures + 1 if _answers(broker) else 0
                if failures >= FAILURES_MAX:
                    raise
                stop.wait(POLL_S)

    def _poll(self, broker: Broker, stop: threading.Event) -> None:
        if has_control := self._app.conf.worker_enable_remote_control:
            broker.read(self._listener.subscribe, timeout_s=TIMEOUT_S)
        counts = broker.read(self._count, timeout_s=TIMEOUT_S)
        self._reaches_broker = True
        for worker in self._waiting():
            if any(counts[name] > 0 for name in worker.queues):
                self._request(worker)
        self._share_revocations()  # also if `concord run` has requested a worker
        if has_control:
            listen = partial(self._listener.listen, seconds=POLL_S)
            broker.read(listen, timeout_s=POLL_S + TIMEOUT_S)
        else:
            stop.wait(POLL_S)

    def _count(self, connection: Any) -> dict[str, int]:
        workers = self._waiting()
        names = [name for worker in workers for name in worker.queues]
        if names and connection.transport.driver_type == "redis":
            # Consumers redeliver the tasks of a killed worker. A full Redis rejects that.
            with suppress(*connection.channel_errors):
                connection.default_channel.qos.restore_visible()
        counts = count_messages(connection, names, if_missing=_MISSING)
        # The broker would drop the message of a sender that does not declare the queue.
        # Each new connection declares it, because a restarted Redis may have lost its binding.
        for name in names:
            if counts[name] == _MISSING or connection not in self._declared_on:
                self._queue(name)(connection.default_channel).declare()
        self._declared_on.add(connection)
        if not self._has_announced:
            self._has_announced = True
            self._announce(workers)
        return counts

    def _announce(self, workers: list[WaitingWorker]) -> None:
        # A site that only uses the outbox would take these lines to be about its own tasks.
        settings = conf.current()
        if settings.celery_outbox and not (settings.participants or settings.peers):
            return
        for worker in workers:
            print(f"{worker.name} is ready for tasks, on demand", flush=True)

    def _queue(self, name: str) -> Any:
        """Return the queue as its worker will declare it, without adding it to the app."""
        amqp = self._app.amqp
        return (amqp.queues if name in amqp.queues else amqp.Queues((), create_missing=True))[name]

    def _is_quorum(self, name: str) -> bool:
        return (self._queue(name).queue_arguments or {}).get("x-queue-type") == "quorum"

    def _request(self, worker: WaitingWorker) -> None:
        self._board.request(worker)
        self._share_revocations()

    def _add_revocation(self, revocation: object) -> None:
        self._revocations.append(revocation)
        self._share_revocations()

    def _share_revocations(self) -> None:
        if self._revocations and any(map(self._is_starting, self._board.workers)):
            count = len(self._revocations)
            self._board.add_revocations(self._revocations.popleft() for _ in range(count))

    def _send_heartbeats(self) -> None:
        now = clock.monotonic()
        if not self._reaches_broker or now < self._heartbeats_due_at:
            return
        self._heartbeats_due_at = now + INTERVAL_S - POLL_S
        for worker in self._represented():
            is_waiting = not self._board.is_requested(worker)
            if is_waiting or now < self._requested_at.setdefault(worker, now) + START_S:
                self._heartbeats[worker].send_if_due()

    def _report(self, worker: WaitingWorker) -> ProcessStatus:
        return ProcessStatus(
            kind=ProcessKind.WORKER,
            host=host(),
            pid=os.getpid(),
            up_ms=round((clock.monotonic() - self._started_at) * 1000),
            queues=worker.queues,
            slots=worker.slots,
            claims_messages=True,
            is_on_standby=True,
        )


def _answers(broker: Broker) -> bool:
    try:
        broker.ping()
    except CoordinationError:
        return False
    return True
