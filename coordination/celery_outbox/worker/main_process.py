"""The outbox in a worker's main process: its parts, and Celery's signals that concern them."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from celery import signals
from celery.exceptions import NotRegistered

from coordination import conf, runtime
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox.core.states import CeleryState, LossReason
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.relay import Relay, RelayedOperation, RelayedStatement
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.worker import kept_requests, requests
from coordination.celery_outbox.worker.gate import ClaimGate
from coordination.celery_outbox.worker.leases import WorkerLeases
from coordination.celery_outbox.worker.outage import Availability
from coordination.celery_outbox.worker.own_strategies import OwnStrategies
from coordination.celery_outbox.worker.recorder import DatabaseRecorder
from coordination.celery_outbox.worker.reporter import WorkerReporter
from coordination.celery_outbox.worker.repository import ClaimedMessages
from coordination.connections.celery import compat as celery_compat
from coordination.connections.celery import patches as celery_patches
from coordination.connections.celery import routes as celery_routes
from coordination.connections.celery.messages import EXPIRED_HEADER

FIRST_CONTACT_S: Final = 5.0


class WorkerOutbox:
    """Claims, renews and ends the rows of one worker's messages."""

    def __init__(self, app: Any, hostname: str) -> None:
        """Create it before the pool forks, or its processes need connections of their own."""
        self.gate: ClaimGate | None = None
        self._leases = WorkerLeases(hostname)
        self._recorders: dict[str, DatabaseRecorder] = {}
        self._recorders_mutex = runtime.mutex()
        self._endings_mutex = runtime.reentrant_mutex()  # a cold shutdown runs in a signal handler
        self._relay = Relay(self._run_for_task, _end)
        self._reporter = WorkerReporter(
            app,
            self._leases,
            recorders=lambda: list(self._recorders.copy().values()),
            receive_endings=self._receive_endings,
        )
        self.own_strategies = OwnStrategies(
            recorder_of=self.recorder_of, note_unrecorded=self._reporter.note_unrecorded
        )

    def connect(self, consumer: Any, start: Callable[[Any], Any]) -> None:
        """Serve a consumer that has connected to its broker. `start` feeds its pool."""
        if self.gate is None:
            celery_patches.remember_rate_limits(consumer)
            self._leases.consumer = consumer
            self.gate = ClaimGate(
                consumer,
                start,
                recorder_of=self.recorder_of,
                receive_endings=self._receive_endings,
                note_unrecorded=self._reporter.note_unrecorded,
                note_outage=self._note_outage,
            )
            celery_patches.after_cancelling_requests(consumer, self.gate.cancel_once_tasks)
            celery_patches.outlast_redis_with_unacked(consumer)  # which `@once` can have
            celery_patches.notice_starts_of_dead_processes(consumer)  # or one claim could run twice
            # The worker takes no message before it knows whether it can record that.
            self.recorder_of(conf.current().transactions.using).has_tried.wait(FIRST_CONTACT_S)
        self.gate.open()

    def receive(self, request: Any) -> None:
        """Note a message that has the outbox's header."""
        if self.gate is not None and (row := requests.row_of(request.request_dict)) is not None:
            request.request_dict.pop(requests.GRANT_KEY, None)
            request.request_dict[requests.WORKER_KEY] = self._leases.name
            self._leases.note_received(row, eta=request.eta)
            kept_requests.note_received(request)
            if self.recorder_of(row.using).availability is Availability.UNUSABLE:
                self._reporter.note_unrecorded(row.using)
            if self.own_strategies.passes_gate(request.name):
                self.gate.receive(request, row)

    def submit(self, request: Any) -> None:
        """Pass a due request to the gate, in which the consumer may have to wait."""
        assert self.gate is not None
        self.own_strategies.note_gated(request.name)
        with self._leases.blocked_time:
            self.gate.submit(request)

    def recorder_of(self, using: str) -> DatabaseRecorder:
        """Return a database's recorder, which starts at its first use."""
        if using not in self._recorders:
            with self._recorders_mutex:
                if using not in self._recorders:
                    self._recorders[using] = DatabaseRecorder(
                        using, renew=self._renew, on_change=self._on_database_change
                    )
        return self._recorders[using]

    def stop(self) -> None:
        """Save what is left, as a worker that has returned its messages."""
        self._receive_endings()
        if self.gate is not None:
            self.gate.shut_down()
        self._relay.close()
        self._leases.is_stopping = True
        for recorder in list(self._recorders.values()):
            recorder.stop()
        self._reporter.stop()

    def _renew(self, recorder: DatabaseRecorder) -> None:
        self._leases.renew(recorder.using, recorder.open_claims.copy().values())

    def _note_outage(self, using: str) -> None:
        # Only RabbitMQ drops messages from a queue whose worker has stopped taking them.
        if celery_routes.is_rabbitmq(self._leases.consumer.app):
            self._reporter.note_outage(using)

    def _on_database_change(self) -> None:
        if self.gate is not None:
            self.gate.on_database_change()

    def _receive_endings(self) -> None:
        with self._endings_mutex:  # or the loop could miss an ending that another thread has read
            for ending in list(self._relay.endings()):
                _end(ending)

    def _run_for_task(self, statement: RelayedStatement) -> Any:
        using, operation, text, params = statement
        recorder, sql = self.recorder_of(using), PortableSql(using)
        match operation:
            case RelayedOperation.ROWS:
                return recorder.run_now(partial(sql.rows, text, **params))
            case RelayedOperation.CHANGE:
                return recorder.run_now(partial(sql.change, text, **params))
            case RelayedOperation.CHANGE_SOON:
                return recorder.change_soon(partial(sql.change, text, **params))


_outboxes: Final[dict[Any, WorkerOutbox]] = {}
"""By worker. Only a test embeds several in one process."""
runtime.register(after_fork=_outboxes.clear)


def start(worker: Any) -> WorkerOutbox:
    """Return a worker's outbox, which begins at the first call."""
    if worker not in _outboxes:
        _outboxes[worker] = WorkerOutbox(worker.app, worker.hostname)
    return _outboxes[worker]


def stop(worker: Any) -> None:
    """Stop a worker's outbox, if it has one."""
    if (outbox := _outboxes.get(worker)) is not None:
        outbox.stop()
        del _outboxes[worker]


def _gate_of(owner: str) -> ClaimGate | None:
    """Return the gate that has made a claim, or any if the claim has an ending already."""
    gates = [outbox.gate for outbox in list(_outboxes.values()) if outbox.gate is not None]
    return max(gates, key=lambda gate: gate.has_claim(owner), default=None)


def _end(ending: RunEnding) -> None:
    if (gate := _gate_of(ending.owner)) is not None:
        gate.end(ending)


@signals.task_retry.connect(dispatch_uid=__name__)
def _on_retry(request: Any, einfo: object = None, **_: Any) -> None:
    # This is `retry_on_worker_lost`. Without `einfo`, Celery has only cancelled the task.
    if einfo is not None:
        _end_killed(vars(request), CeleryState.RETRIED, LossReason.WORKER.value)


@signals.task_revoked.connect(dispatch_uid=__name__)
def _on_revoked(request: Any, terminated: bool = False, expired: bool = False, **_: Any) -> None:
    headers = vars(request)
    if headers.get(EXPIRED_HEADER):
        # Otherwise the discarded message itself would count for its chord once more.
        celery_compat.forget_revoked(request.id)
    if terminated:
        _end_killed(headers, CeleryState.REVOKED, "")
    elif (claim := requests.granted_claim(headers)) and (gate := _gate_of(claim[0])):
        gate.release(claim[0])
    _end_unstarted(headers, CeleryState.EXPIRED if expired else CeleryState.REVOKED, "")


@signals.task_unknown.connect(dispatch_uid=__name__)
def _on_unknown(message: Any, **_: Any) -> None:
    # The caller may have newer code than this worker, so an operator can send it again later.
    _end_unstarted(message.headers or {}, CeleryState.LOST, NotRegistered.__name__)


@signals.task_rejected.connect(dispatch_uid=__name__)
def _on_rejected(message: Any, exc: BaseException | None = None, **_: Any) -> None:
    _end_unstarted(message.headers or {}, CeleryState.FAILED, type(exc).__name__)


def _end_killed(headers: Mapping[str, Any], state: CeleryState, error: str) -> None:
    if (
        _outboxes
        and (row := requests.row_of(headers))
        and (claim := requests.granted_claim(headers))
    ):
        event = MessageEvent.END_KILLED
        _end(
            RunEnding(
                using=row.using, id=row.id, owner=claim[0], event=event, state=state, error=error
            )
        )


def _end_unstarted(headers: Mapping[str, Any], state: CeleryState, error: str) -> None:
    if _outboxes and (row := requests.row_of(headers)) is not None:
        recorder = next(iter(_outboxes.values())).recorder_of(row.using)
        recorder.change_soon(lambda: ClaimedMessages(row.using).end_unstarted(row.id, state, error))
