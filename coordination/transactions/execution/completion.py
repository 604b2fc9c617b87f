"""Commit or roll back each branch (one participant's work) of a decided distributed transaction.

Each branch's result is then recorded. If a branch's result is uncertain, nothing is recorded and
the sweeper retries it.
"""

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from django.db import connections

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import StatementBatch
from coordination.exceptions import DecryptionFailed, ResultUnavailable, UnknownParticipant
from coordination.failpoints import hit
from coordination.kernel.backoff import backoff_ms
from coordination.runtime import clock, deadlines
from coordination.security import encryption
from coordination.transactions import spans
from coordination.transactions.branches import (
    http,
    idempotency_barrier,
    result_rows,
    saga,
    tcc,
    witness_rows,
    xa,
)
from coordination.transactions.core import block_order
from coordination.transactions.core.results import Returned
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchResult,
    BranchWork,
    Form,
    Mode,
    Outcome,
    Phase,
    TransactionSnapshot,
)
from coordination.transactions.errors import (
    RETRYABLE,
    AttemptMayBeRunning,
    BranchBusy,
    InDoubt,
    RetryLater,
    StepFailed,
)
from coordination.transactions.messaging import dispatch
from coordination.transactions.participants import breakers
from coordination.transactions.participants.registry import Participant, find, lookup
from coordination.transactions.stores.backends import identity, store
from coordination.transactions.stores.encrypted_values import after_commit_context

logger = logging.getLogger(__name__)

RETRY_BASE_MS, RETRY_CAP_MS = 500, 30_000


def finish_and_record(works: Sequence[BranchWork], outcome: Outcome) -> list[BranchResult]:
    """Commit or roll back branches according to `outcome`, and return their results.

    The branches may belong to several transactions. The results are recorded in the coordinator's
    database. A branch that could not be finished has no result, and is retried later.
    """
    blocks = {work.gid for work in works if work.is_in_block or work.is_of_block}
    if outcome is Outcome.ABORTED or not blocks:
        return _record([*_finish_all(works, outcome)])
    finished = [*_finish_all([work for work in works if work.gid not in blocks], outcome)]
    for snapshot in store().snapshots(blocks):
        own = [work for work in works if work.gid == snapshot.gid]
        # A last resource has no stage, and is unfinished only if its vote was repeated.
        finished += _finish_all([work for work in own if work.form is not Form.PREPARE], outcome)
        finished += _commit_in_stages(snapshot, own)
    return _record(finished)


def commit_block(snapshot: TransactionSnapshot, works: Sequence[BranchWork]) -> list[BranchResult]:
    """Commit the branches of a block for its caller, which must then record their results."""
    return _results_of([*_commit_in_stages(snapshot, works)]).get(snapshot.gid, [])


def start_recording(results: Mapping[str, Sequence[BranchResult]]) -> Callable[[], None]:
    """Send branches' results to the coordinator. Return the function that waits for its reply."""
    hit("branch.ack.before")
    wait_for_reply = store().start_finish(results, by=identity())

    def wait() -> None:
        wait_for_reply()
        hit("branch.ack.after")

    return wait


def _commit_in_stages(
    snapshot: TransactionSnapshot, works: Sequence[BranchWork]
) -> Iterator[tuple[BranchWork, BranchResult]]:
    """Commit a block's `works` whose turn has come, and then the prepared branches that waited."""
    given = {work.seq: work for work in works}
    node = conf.current().node
    has_progressed = False
    for stage in block_order.stages(snapshot):
        due = [given[branch.seq] for branch in stage if branch.seq in given]
        others = [branch for branch in stage if branch.seq not in given and branch.due]
        unblocked = [other.seq for other in others if block_order.needs_only_commit(node, other)]
        if has_progressed and unblocked:
            with suppress(*RETRYABLE):  # or the sweeper requests them
                due += store().claim(snapshot.gid, unblocked)
        finished = [*_finish_all(due, Outcome.COMMITTED)]
        yield from finished
        if len(finished) < len(stage):
            return
        has_progressed = True


def _record(finished: Sequence[tuple[BranchWork, BranchResult]]) -> list[BranchResult]:
    if finished:
        try:
            start_recording(_results_of(finished))()
        except BaseException:  # a signal handler may raise between the request and the wait
            database.drain()
            raise
    return [result for _, result in finished]


def _results_of(
    finished: Sequence[tuple[BranchWork, BranchResult]],
) -> dict[str, list[BranchResult]]:
    """Group results by transaction, and pass what committed branches returned to their caller."""
    results: dict[str, list[BranchResult]] = {}
    for work, result in finished:
        if result.actual is ActualOutcome.COMMITTED:
            work.remember(result.returned)
        results.setdefault(work.gid, []).append(result)
    return results


def _finish_all(
    works: Sequence[BranchWork], outcome: Outcome
) -> Iterator[tuple[BranchWork, BranchResult]]:
    """Commit or roll back branches, and yield each finished branch with its result.

    XA branches are finished concurrently, and HTTP services last. For each branch that fails,
    record the reason and when it will be retried.
    """
    if outcome is Outcome.ABORTED:
        for work in works:
            if work.reference_error:  # it never ran
                yield work, BranchResult(seq=work.seq, actual=ActualOutcome.ABORTED)
        works = [work for work in works if not work.reference_error]
    # A silent database has lost its connection, and connecting may use up the deadline.
    ready = sorted(filter(_can_try, works), key=_must_connect)
    sent_ns = clock.time_ns()
    started = [(work, _start(work, outcome)) for work in ready if work.mode is not Mode.HTTP]
    database.wait(*(request for _, request in started if request is not None))
    for work, request in started:
        if request is None and deadlines.is_over():
            breakers.release_probe(work)
            continue
        complete = partial(_complete, work, outcome, request)
        since_ns = None if request is None else sent_ns
        try:
            with breakers.track(work):
                result = spans.traced_finish(work, outcome, complete, since_ns=since_ns)
        except (UnknownParticipant, *RETRYABLE) as error:
            record_delay(work, Phase.FINISH, error)
        else:
            yield work, result
    # HTTP services come last, because only the other branches hold database locks.
    if services := [work for work in ready if work.mode is Mode.HTTP]:
        yield from _finish_services(services, outcome)


def _must_connect(work: BranchWork) -> bool:
    return bool(work.using) and connections[work.using].connection is None


def _finish_services(
    works: Sequence[BranchWork], outcome: Outcome
) -> Iterator[tuple[BranchWork, BranchResult]]:
    for _ in works:
        hit("branch.finish.before")
    for work, response in zip(works, http.finish_all(works, outcome), strict=True):
        try:
            with breakers.track(work):
                if not isinstance(response, BranchResult):
                    raise response
        except RetryLater as error:
            record_delay(work, Phase.FINISH, error)
        else:
            hit("branch.finish.after")
            yield work, response


def _can_try(work: BranchWork) -> bool:
    """Return whether the branch's database is configured and its circuit breaker allows a call.

    Also return False for an HTTP branch whose arguments could not be decrypted. If the branch
    cannot be tried, record the reason and when it will be retried.
    """
    if deadlines.is_over():  # left to the sweeper, without counting as the participant's failure
        return False
    if work.reference_error:
        record_delay(work, Phase.FINISH, ResultUnavailable(work.reference_error))
        return False
    if work.mode is Mode.HTTP and work.decryption_error:
        record_delay(work, Phase.FINISH, DecryptionFailed(work.decryption_error))
        return False
    if work.using and work.using not in connections:
        reason = f"database {work.using!r} is not configured in this process"
        record_delay(work, Phase.FINISH, InDoubt(reason))
        return False
    open_circuit = breakers.check(work)
    if open_circuit is not None:
        record_delay(
            work, Phase.FINISH, InDoubt(open_circuit.reason), wait_ms=open_circuit.retry_ms
        )
    return open_circuit is None


def finish_branch(work: BranchWork, outcome: Outcome) -> BranchResult:
    """Commit or roll back one branch according to the transaction's `outcome`; return its result.

    Raises BranchBusy or InDoubt if that result is not known yet.
    """
    open_circuit = breakers.check(work)
    if open_circuit is not None:
        raise InDoubt(open_circuit.reason)

    def complete() -> BranchResult:
        request = _start(work, outcome)
        if request is not None:
            database.wait(request)
        return _complete(work, outcome, request)

    with breakers.track(work):
        return spans.traced_finish(work, outcome, complete)


def _start(work: BranchWork, outcome: Outcome) -> StatementBatch | None:
    """Send COMMIT PREPARED or ROLLBACK PREPARED for an XA branch, without waiting for the reply.

    Return None, and send nothing, if the branch is not XA or its database is unknown. The same goes
    for a saga step that runs only after the commit decision, because such a step is never prepared.
    """
    hit("branch.finish.before")
    if work.mode is not Mode.XA or not work.using or _is_forward(work, outcome):
        return None
    return xa.start_finish(work, outcome)


def _complete(work: BranchWork, outcome: Outcome, request: StatementBatch | None) -> BranchResult:
    """Commit or roll back a branch according to `outcome`, and return its result.

    `request` is the COMMIT PREPARED or ROLLBACK PREPARED that was already sent, if any, and its
    reply is read here. Otherwise the branch's participant or HTTP service is called. Raises
    BranchBusy or InDoubt if the result is not known yet.
    """
    if work.mode is Mode.HTTP:
        result = http.finish(work, outcome)
    elif request is None:
        # A branch has no database alias until a process knows its participant; `lookup` raises
        # then.
        result = _finish_with_participant(work, outcome, lookup(work.participant))
    else:
        result = xa.read_finish_reply(work, outcome, request)
        participant = find(work.participant)
        if result.actual is ActualOutcome.COMMITTED and participant is not None:
            participant.notify_committed(work.args)
    hit("branch.finish.after")
    has_tasks = (work.after_commit and not work.is_of_block) or _is_forward(work, outcome)
    if result.actual is ActualOutcome.COMMITTED and has_tasks:
        return replace(result, returned=send_after_commit(work))
    return result


def _is_forward(work: BranchWork, outcome: Outcome) -> bool:
    """Return whether this saga step had to wait for the commit decision and must run now.

    Such steps come after the pivot, the step whose vote decides the saga.
    """
    return work.form is Form.FORWARD and outcome is Outcome.COMMITTED


def _finish_with_participant(
    work: BranchWork, outcome: Outcome, participant: Participant
) -> BranchResult:
    if _is_forward(work, outcome):
        return saga.run_forward_step(work, participant)
    finish = saga.finish if work.mode is Mode.SAGA else tcc.finish
    return finish(work, outcome, participant)


def send_after_commit(work: BranchWork) -> Returned:
    """Send the Celery tasks that the branch registered with `ctx.after_commit()`.

    They are sent before the branch's result is recorded, so each is sent at least once. Raises
    StepFailed if they cannot be decrypted or the broker does not confirm one, so that finishing the
    branch, and with it the sending, is retried.

    Return what the participant returned, which the same query reads.
    """
    gid = work.branch_gid
    rows = witness_rows if work.mode is Mode.XA else idempotency_barrier
    signatures, result = rows.signatures_and_result(work.using, gid)
    returned = result_rows.load(work, result)
    try:
        stored = database.load_json(signatures) or []
        payloads = encryption.decrypt_json(stored, after_commit_context(gid))
    except DecryptionFailed as error:
        raise StepFailed(f"DecryptionFailed: {error}") from error
    for index, payload in enumerate(payloads):
        if not dispatch.send_signature(payload, task_id=f"{gid}-{index}"):
            raise StepFailed("the broker did not confirm an after_commit task")
    return returned


def record_delay(work: BranchWork, phase: Phase, error: Exception, *, wait_ms: int = 0) -> None:
    """Record why a branch could not complete a phase, and when it will be retried."""
    retry_ms = backoff_ms(work.attempt, base_ms=RETRY_BASE_MS, cap_ms=RETRY_CAP_MS, uniform=0.5)
    retry_ms = max(retry_ms, wait_ms)
    reason = f"{type(error).__name__}: {error}"[:500]
    if isinstance(error, RetryLater):
        retry_ms = max(retry_ms, error.retry_ms)
    elif isinstance(error, AttemptMayBeRunning):
        retry_ms = error.retry_ms
    level = logging.INFO if isinstance(error, BranchBusy) else logging.WARNING
    logger.log(
        level,
        "Branch %s:%s could not %s and will be retried: %s",
        work.gid,
        work.seq,
        phase,
        reason,
    )
    store().append_event(
        work.gid,
        "branch.delayed",
        seq=work.seq,
        data={
            "seq": work.seq,
            "phase": phase,
            "error": reason,
            "attempt": work.attempt,
            "retry_in_ms": retry_ms,
        },
        by=identity(),
        error=reason,
        retry_ms=retry_ms,
    )
