"""Holds a worker's requests back until a process is free, and claims each just before its start.

A message that waits here is unacknowledged, and its time limit has not begun. Messages without a
row wait here too, so that all keep their order and count against the pool's size.
"""

import logging
import threading
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any, Final

from coordination import runtime
from coordination.celery_outbox.core.row_header import RowHeader
from coordination.celery_outbox.core.states import LEASE_S
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.worker import killed_runs, requests
from coordination.celery_outbox.worker.kept_requests import KeptRequests
from coordination.celery_outbox.worker.outage import Availability
from coordination.celery_outbox.worker.paused_queues import PausedQueues
from coordination.celery_outbox.worker.recorder import (
    ClaimVerdict,
    DatabaseRecorder,
    NoClaim,
    release_of,
)
from coordination.celery_outbox.worker.repository import GrantedClaim, Refusal
from coordination.celery_outbox.worker.request_states import (
    PASSED_TO_POOL,
    UNDECIDED,
    UNSTARTED,
    WITH_PROCESS,
    GatedRequest,
    GatedRequests,
    RequestState,
)
from coordination.connections.celery import events as celery_events
from coordination.connections.celery import requests as celery_requests
from coordination.connections.celery.requests import LoopWakeup, PoolOutcome
from coordination.runtime import clock

logger = logging.getLogger(__name__)

TICK_S: Final = 1.0
_numbers: Final = count()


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
        note_outage: Callable[[str], None],
    ) -> None:
        """`start` passes a request to the pool."""
        self._consumer = consumer
        self._start = start
        self._recorder_of = recorder_of
        self._receive_endings = receive_endings
        self._note_unrecorded = note_unrecorded
        self._note_outage = note_outage
        self._paused = PausedQueues(consumer, is_away=self._is_away)
        self._kept = KeptRequests(consumer, is_away=self._is_away, submit=self._resubmit)
        self._awaited: set[str] = set()
        """The databases for which a request has been set aside in their present outage."""
        self._mutex = runtime.reentrant_mutex()
        self._requests = GatedRequests()
        self._pending_claims: dict[str, GatedRequest] = {}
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
        self._kept.reset()
        with self._mutex:
            for gated in self._requests.having(*UNSTARTED):
                self._requests.move(gated, RequestState.DONE)
                self._release(gated)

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
        if request.eta and self._is_away(row.using) and self._paused.may_requeue(request):
            self._set_aside(request, row.using, number=next(_numbers))

    def submit(self, request: Any) -> None:
        """Start a due request once it has a process and, if it needs one, a claim."""
        if self._paused.has_requeued(request):
            celery_requests.forget(request)
            return
        row = requests.row_of(request.request_dict)
        if row is not None and self._kept.has_any(row.using) and not self._is_away(row.using):
            self._kept.keep(request, row.using)  # it must not overtake those of the outage
        else:
            self._submit(request, row)

    def _resubmit(self, request: Any) -> None:
        self._submit(request, requests.row_of(request.request_dict))

    def _submit(self, request: Any, row: RowHeader | None) -> None:
        is_decided = threading.Event() if self._wakeup is None else None
        gated = GatedRequest(request, row, next(_numbers), is_decided)
        with self._mutex:
            if row is not None and self._is_away(row.using):
                self._decide(gated, NoClaim.DATABASE_AWAY)
            else:
                self._requests.move(gated, RequestState.WAITING)
                self._admit()
        if is_decided is None:
            self._act_on_verdicts()
        else:
            is_decided.wait()
            self._act(gated)

    def _tick(self) -> None:
        for using in list(self._awaited):
            if self._is_away(using):
                self._note_outage(using)
            else:
                self._awaited.discard(using)
        self._paused.resume()
        self._kept.resume()
        for gated in self._in_pool():
            self._check_on(gated)
        self._admit_to_new_processes()

    def _admit_to_new_processes(self) -> None:
        if self._requests.count(RequestState.WAITING):
            with self._mutex:
                self._admit()

    def _in_pool(self) -> list[GatedRequest]:
        with self._mutex:
            return self._requests.having(*PASSED_TO_POOL)

    def _check_on(self, gated: GatedRequest) -> None:
        """Free the process of a request whose end the pool reports late, or never."""
        consumer, request = self._consumer, gated.request
        with self._mutex:
            is_in_pool = gated.state is RequestState.IN_POOL
            if is_in_pool and celery_requests.has_lost_its_process(request):
                self._requests.move(gated, RequestState.PROCESS_LOST)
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
        while self._requests.count(RequestState.DECIDED):
            with self._mutex:  # which waits for the other verdicts of an outage
                gated = self._requests.first(RequestState.DECIDED)
            if gated is not None:
                self._act(gated)

    def _act(self, gated: GatedRequest) -> None:
        may_start = isinstance(gated.verdict, GrantedClaim) or gated.verdict is NoClaim.UNRECORDED
        with self._mutex:
            if gated.state is not RequestState.DECIDED:  # the connection has ended meanwhile
                return
            if may_start:
                self._requests.move(gated, RequestState.IN_POOL)
            else:
                self._finish(gated)
        if may_start:
            self._pass_to_pool(gated)
        elif gated.row is not None and gated.verdict is NoClaim.DATABASE_AWAY:
            self._set_aside(gated.request, gated.row.using, number=gated.number)
        else:
            _drop(gated.request, is_discarded=gated.verdict is Refusal.DISCARDED)

    def _set_aside(self, request: Any, using: str, *, number: int) -> None:
        """Let a request wait for its database: in its queue, unless that could lose it."""
        self._awaited.add(using)
        self._note_outage(using)
        if self._paused.may_requeue(request):
            self._paused.requeue(request, using, number=number)
            celery_requests.forget(request)
        else:
            self._kept.keep(request, using)

    def _pass_to_pool(self, gated: GatedRequest) -> None:
        request = gated.request
        if gated.claim is not None and isinstance(gated.verdict, GrantedClaim):
            gated.acks_early = requests.acks_early(request.task, gated.verdict)
            requests.grant(request, gated.claim.owner, gated.verdict)
        elif gated.row is not None:
            request.request_dict[requests.GRANT_KEY] = None
            self._note_unrecorded(gated.row.using)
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
        """Set the messages of a database that is away aside, all at once to keep their order."""
        with self._mutex:
            for gated in sorted(self._requests.having(*UNDECIDED), key=lambda each: each.number):
                if gated.row is not None and self._is_away(gated.row.using):
                    self._decide(gated, NoClaim.DATABASE_AWAY)

    def _admit(self) -> None:
        while (gated := self._requests.first(RequestState.WAITING)) is not None:
            if self._requests.count(*WITH_PROCESS) >= celery_requests.pool_size(self._consumer):
                return
            self._requests.move(gated, RequestState.CLAIMING)
            if gated.row is None:
                self._decide(gated, NoClaim.UNRECORDED)
            else:
                request = gated.request
                gated.claim = requests.claim_for(request.task, request.request_dict, gated.row)
                recorder = self._recorder_of(gated.row.using)
                recorder.claim(gated.claim, partial(self._on_verdict, gated))

    def _on_verdict(self, gated: GatedRequest, verdict: ClaimVerdict) -> None:
        with self._mutex:
            if isinstance(verdict, GrantedClaim) and gated.claim is not None:
                self._pending_claims[gated.claim.owner] = gated
            if gated.state is RequestState.CLAIMING:
                self._decide(gated, verdict)
            else:
                self._release(gated)

    def _decide(self, gated: GatedRequest, verdict: ClaimVerdict) -> None:
        gated.verdict = verdict
        self._requests.move(gated, RequestState.DECIDED)
        if self._wakeup is not None:
            self._wakeup.set()

    def _on_pool_outcome(self, gated: GatedRequest, outcome: PoolOutcome) -> None:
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
        self._finish(gated)

    def _release(self, gated: GatedRequest) -> None:
        if gated.row and gated.claim and gated.claim.owner in self._pending_claims:
            self.end(release_of(gated.claim, gated.row.using))

    def _finish(self, gated: GatedRequest) -> None:
        with self._mutex:
            self._requests.move(gated, RequestState.DONE)
            self._admit()

    def _is_away(self, using: str) -> bool:
        return self._recorder_of(using).availability is Availability.AWAY


def _drop(request: Any, *, is_discarded: bool) -> None:
    """Acknowledge a message whose row has refused its claim."""
    if not request.revoked():  # which Celery then reports, although its row has ended
        kind = "the discarded" if is_discarded else "a second copy of the"
        logger.info("Dropped %s Celery task %s[%s].", kind, request.name, request.id)
        if is_discarded:  # a second copy must leave the state of the first alone
            celery_events.send_revoked_by_worker(request)
        request.acknowledge()
    celery_requests.forget(request)
