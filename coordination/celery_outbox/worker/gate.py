"""Holds a worker's requests back until a process is free, and claims each just before its start.

A message that waits here is unacknowledged, and its time limit has not begun. Messages without a
row wait here too, so that all keep their order and count against the pool's size.
"""

import logging
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any, Final

from coordination import runtime
from coordination.celery_outbox.core.row_header import RowHeader
from coordination.celery_outbox.core.states import LEASE_S
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.worker import killed_runs, requests
from coordination.celery_outbox.worker.paused_queues import PausedQueues
from coordination.celery_outbox.worker.recorder import (
    Availability,
    ClaimVerdict,
    DatabaseRecorder,
    NoClaim,
    release_of,
)
from coordination.celery_outbox.worker.repository import ClaimRequest, GrantedClaim
from coordination.connections import celery_requests
from coordination.connections.celery_requests import LoopWakeup, PoolOutcome
from coordination.runtime import clock

logger = logging.getLogger(__name__)

TICK_S: Final = 1.0
_numbers: Final = count()


@dataclass(slots=True, eq=False)
class _GatedRequest:
    request: Any
    row: RowHeader | None
    number: int = field(default_factory=lambda: next(_numbers))
    claim: ClaimRequest | None = None
    verdict: ClaimVerdict | None = None
    is_decided: threading.Event | None = None
    """What the caller waits for, in a pool that Celery feeds with blocking calls."""
    is_withdrawn: bool = False
    is_in_pool: bool = False
    acks_early: bool = False
    flushed_at: float | None = None
    """When a broken connection made the pool drop the requests that it had not passed on."""


class ClaimGate:
    """Stands between a consumer and its pool. Only the consumer's loop starts a request."""

    def __init__(
        self,
        consumer: Any,
        start: Callable[[Any], Any],
        *,
        recorder_of: Callable[[str], DatabaseRecorder],
        receive_endings: Callable[[], None],
        note_unrecorded: Callable[[str], None],
    ) -> None:
        """`start` passes a request to the pool."""
        self._consumer = consumer
        self._start = start
        self._recorder_of = recorder_of
        self._receive_endings = receive_endings
        self._note_unrecorded = note_unrecorded
        self._paused = PausedQueues(consumer, is_away=self._is_away)
        self._mutex = runtime.reentrant_mutex()
        self._waiting: deque[_GatedRequest] = deque()
        self._admitted: set[_GatedRequest] = set()
        """Each of these has a process of the pool."""
        self._decided: deque[_GatedRequest] = deque()
        self._pending_claims: dict[str, _GatedRequest] = {}
        """The granted claims without an ending, by owner."""
        self._wakeup: LoopWakeup | None = None
        if not celery_requests.is_fed_by_blocking_calls(consumer):
            self._wakeup = LoopWakeup(self._act_on_verdicts)
        self._timer: Any = None

    # The consumer's side

    def open(self) -> None:
        """Begin to serve a new connection to the broker."""
        if self._wakeup is not None:
            self._wakeup.register(self._consumer.hub)
            self._consumer.hub.on_tick.add(self._admit_to_new_processes)
        for gated in self._in_pool():
            gated.flushed_at = clock.monotonic()
        self._timer = self._consumer.timer.call_repeatedly(TICK_S, self._tick)

    def close(self) -> None:
        """Withdraw the requests that have not reached the pool. The broker takes them back."""
        if self._timer is not None:
            self._timer.cancel()
        self._paused.reset()
        with self._mutex:
            unstarted = [*self._waiting, *(g for g in self._admitted if not g.is_in_pool)]
            self._waiting.clear()
            self._decided.clear()
            for gated in unstarted:
                gated.is_withdrawn = True
                self._admitted.discard(gated)
                self._release(gated)
                if gated.is_decided is not None:
                    gated.is_decided.set()

    def shut_down(self) -> None:
        """Undo the claims of the requests that the stopped pool has never started."""
        self.close()
        for gated in list(self._pending_claims.values()):
            if not celery_requests.has_started(gated.request):
                self._release(gated)
        if self._wakeup is not None:
            self._wakeup.close()

    def cancel_once_tasks(self) -> None:
        """End the `@once` tasks in a cold shutdown. Celery awaits an acknowledged late task."""
        for gated in self._in_pool():
            if gated.acks_early and gated.request.acknowledged:
                gated.request.cancel(self._consumer.pool)

    def receive(self, request: Any, row: RowHeader) -> None:
        """Give a countdown back if its receipt cannot be recorded. Others come to `submit`."""
        if request.eta and self._is_away(row.using):
            self._paused.requeue(request, row.using, number=next(_numbers))

    def submit(self, request: Any) -> None:
        """Start a due request once it has a process and, if it needs one, a claim."""
        if self._paused.has_requeued(request):
            celery_requests.forget(request)
            return
        gated = _GatedRequest(request, requests.row_of(request.request_dict))
        if self._wakeup is None:
            gated.is_decided = threading.Event()
        with self._mutex:
            if gated.row is not None and self._is_away(gated.row.using):
                self._decide(gated, NoClaim.DATABASE_AWAY)
            else:
                self._waiting.append(gated)
                self._admit()
        if gated.is_decided is None:
            self._act_on_verdicts()
        else:
            gated.is_decided.wait()
            self._act(gated)

    def _tick(self) -> None:
        self._paused.resume()
        for gated in self._in_pool():
            self._check_on(gated)
        self._admit_to_new_processes()

    def _admit_to_new_processes(self) -> None:
        if self._waiting:
            with self._mutex:
                self._admit()

    def _in_pool(self) -> list[_GatedRequest]:
        with self._mutex:
            return [
                each
                for each in {*self._admitted, *self._pending_claims.values()}
                if each.is_in_pool
            ]

    def _check_on(self, gated: _GatedRequest) -> None:
        """Free the process of a request whose end the pool reports late, or never."""
        consumer, request = self._consumer, gated.request
        if celery_requests.has_lost_its_process(request):
            self._free(gated)  # the pool replaces it seconds before it reports the failure
        if gated.flushed_at is None:
            return
        if not celery_requests.has_started(request):
            is_over = clock.monotonic() > gated.flushed_at + LEASE_S
        elif celery_requests.is_forgotten(consumer, request):
            is_running = gated.claim is not None and gated.claim.owner in self._pending_claims
            is_over = not is_running or not celery_requests.has_live_process(consumer, request)
        else:
            is_over = False
        if is_over:
            self._on_pool_outcome(gated, PoolOutcome())

    def _act_on_verdicts(self) -> None:
        while self._decided:
            with self._mutex:  # which waits for the other verdicts of an outage
                gated = self._decided.popleft()
            self._act(gated)

    def _act(self, gated: _GatedRequest) -> None:
        request = gated.request
        if gated.is_withdrawn:
            return
        if gated.row is not None and gated.verdict is NoClaim.DATABASE_AWAY:
            self._paused.requeue(request, gated.row.using, number=gated.number)
            celery_requests.forget(request)
            self._free(gated)
        elif gated.verdict is NoClaim.SECOND_COPY:
            if not request.revoked():  # which Celery then reports, although its row has ended
                name, id_ = request.name, request.id
                logger.info("Dropped a second copy of the Celery task %s[%s].", name, id_)
                request.acknowledge()
            celery_requests.forget(request)
            self._free(gated)
        else:
            self._pass_to_pool(gated)

    def _pass_to_pool(self, gated: _GatedRequest) -> None:
        request = gated.request
        if gated.claim is not None and isinstance(gated.verdict, GrantedClaim):
            gated.acks_early = requests.acks_early(request.task, gated.verdict)
            requests.grant(request, gated.claim.owner, gated.verdict)
        elif gated.row is not None:
            request.request_dict[requests.GRANT_KEY] = None
            self._note_unrecorded(gated.row.using)
        gated.is_in_pool = True
        celery_requests.follow(
            request, partial(self._on_pool_outcome, gated), acks=gated.acks_early
        )
        self._start(request)

    # Any thread

    def end(self, ending: RunEnding) -> None:
        """Have the ending of a run saved."""
        with self._mutex:
            self._pending_claims.pop(ending.owner, None)
            self._recorder_of(ending.using).end(ending)

    def has_claim(self, owner: str) -> bool:
        """Return whether this worker runs a task with that claim."""
        return owner in self._pending_claims

    def release(self, owner: str) -> None:
        """Undo a claim, because Celery has dropped its request at the last moment."""
        if (gated := self._pending_claims.get(owner)) is not None:
            self._release(gated)

    def on_database_change(self) -> None:
        """Give back the messages of a database that is away, all at once to keep their order."""
        with self._mutex:
            undecided = [*self._waiting, *(g for g in self._admitted if g.verdict is None)]
            for gated in undecided:
                if gated.row is not None and self._is_away(gated.row.using):
                    self._decide(gated, NoClaim.DATABASE_AWAY)
            self._waiting = deque(gated for gated in self._waiting if gated.verdict is None)

    def _admit(self) -> None:
        while self._waiting and len(self._admitted) < celery_requests.pool_size(self._consumer):
            gated = self._waiting.popleft()
            self._admitted.add(gated)
            recorder = gated.row and self._recorder_of(gated.row.using)
            if not gated.row or not recorder or recorder.availability is Availability.UNUSABLE:
                self._decide(gated, NoClaim.UNRECORDED)
            else:
                request = gated.request
                gated.claim = requests.claim_for(request.task, request.request_dict, gated.row)
                recorder.claim(gated.claim, partial(self._on_verdict, gated))

    def _on_verdict(self, gated: _GatedRequest, verdict: ClaimVerdict) -> None:
        with self._mutex:
            if isinstance(verdict, GrantedClaim) and gated.claim is not None:
                self._pending_claims[gated.claim.owner] = gated
            if gated.is_withdrawn or gated.verdict is not None:
                self._release(gated)
            else:
                self._decide(gated, verdict)

    def _decide(self, gated: _GatedRequest, verdict: ClaimVerdict) -> None:
        gated.verdict = verdict
        if gated.is_decided is not None:
            gated.is_decided.set()
        elif self._wakeup is not None:
            self._decided.append(gated)
            self._wakeup.set()

    def _on_pool_outcome(self, gated: _GatedRequest, outcome: PoolOutcome) -> None:
        self._receive_endings()
        row, claim, granted = gated.row, gated.claim, gated.verdict
        if (
            row
            and claim
            and isinstance(granted, GrantedClaim)
            and claim.owner in self._pending_claims
        ):
            if ending := killed_runs.ending_of(gated.request, outcome, row, claim, granted):
                self.end(ending)
            elif not celery_requests.has_started(gated.request):
                self._release(gated)
            else:
                self._pending_claims.pop(claim.owner, None)
                self._recorder_of(row.using).abandon(claim.owner)
        self._free(gated)

    def _release(self, gated: _GatedRequest) -> None:
        if gated.row and gated.claim and gated.claim.owner in self._pending_claims:
            self.end(release_of(gated.claim, gated.row.using))

    def _free(self, gated: _GatedRequest) -> None:
        with self._mutex:
            self._admitted.discard(gated)
            self._admit()

    def _is_away(self, using: str) -> bool:
        return self._recorder_of(using).availability is Availability.AWAY
