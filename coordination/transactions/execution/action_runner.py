"""Performs the I/O that advances a distributed transaction towards commit or abort.

It carries out the actions that the state machine (`engine.step`) returns, prepares single branches,
and records votes and decisions.

Celery tasks, inline callers, the sweeper and operator actions all use this module. Every function
may be killed at any line or run twice: the coordinator's rows are the source of truth, and messages
only speed things up.
"""

import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from typing import NamedTuple

from django.db import connections

from coordination import conf
from coordination.connections import tracing
from coordination.connections.django_db import atomic_blocks, database
from coordination.connections.django_db.database import StatementError
from coordination.exceptions import (
    CoordinationError,
    DecryptionFailed,
    StoreUnavailable,
    UnknownParticipant,
)
from coordination.failpoints import hit
from coordination.kernel.transaction_ids import QuorumSpec
from coordination.transactions import spans
from coordination.transactions.branches import (
    http,
    one_phase,
    precommit,
    saga,
    tcc,
    witness_rows,
    xa,
)
from coordination.transactions.branches.xa_attempt import PREPARED
from coordination.transactions.core.engine import Decide, StartContinuation, step
from coordination.transactions.core.types import (
    ATTEMPTS_MAX,
    ROW_REGISTER,
    ActualOutcome,
    BranchBallot,
    BranchSnapshot,
    BranchWork,
    Form,
    Mode,
    Outcome,
    Phase,
    TransactionSnapshot,
    TransactionStatus,
    Vote,
)
from coordination.transactions.errors import (
    RETRYABLE,
    InDoubt,
    PivotUncertain,
    RetryLater,
    StoreUnresponsive,
)
from coordination.transactions.execution.completion import finish_and_record, record_delay
from coordination.transactions.messaging import branch_requests, dispatch
from coordination.transactions.messaging.outcome_mailbox import Decision, process_mailbox
from coordination.transactions.participants import breakers
from coordination.transactions.participants.breakers import OpenCircuit
from coordination.transactions.participants.registry import Participant, lookup
from coordination.transactions.registers import external_decision, paxos_votes
from coordination.transactions.stores.backends import identity, store
from coordination.transactions.stores.postgresql.store import PendingVote

logger = logging.getLogger(__name__)

BROKER = "broker"
"""The `DueAction.server` of the actions that send Celery messages."""
BROKER_RETRIES = "broker, for retries"
"""The same for requests to branches that keep failing, of which there may be thousands."""


def advance(
    gid: str, *, skip: Collection[int] = (), resend: bool = False, finish_locally: bool = False
) -> None:
    """Read one transaction and do what is due next: decide it, or send requests to its branches.

    Args:
        skip: the branches that the caller handles itself.
        resend: the requests are repeats, and are recorded in the history.
        finish_locally: finish this node's prepared branches in this process, without messages.
    """
    for snapshot in store().snapshots([gid]):
        due = due_actions(snapshot, skip=skip, resend=resend, finish_locally=finish_locally)
        with spans.sweep_span(gid, store().traceparent) if resend else nullcontext():
            for action in due:
                if action.run():
                    advance(gid, skip=skip, resend=resend, finish_locally=finish_locally)


class DueAction(NamedTuple):
    """Work that is due for a transaction."""

    server: str
    """What the action waits for, besides the coordinator's database."""
    run: Callable[[], bool]
    """Carries out the action, and returns whether further actions may have become due."""


def due_actions(
    snapshot: TransactionSnapshot,
    *,
    skip: Collection[int] = (),
    resend: bool = False,
    finish_locally: bool = False,
) -> Iterator[DueAction]:
    """Yield the actions that are due for a transaction. See `advance` for the arguments."""
    to_finish: list[BranchWork] = []
    to_precommit: list[BranchWork] = []
    to_send: list[tuple[Phase, BranchSnapshot]] = []
    effects = step(snapshot)
    for effect in effects:
        if isinstance(effect, Decide):
            yield DueAction(f"register {snapshot.register}", partial(_decide_now, snapshot, effect))
            return
        if isinstance(effect, StartContinuation):
            continue
        if effect.seq not in skip or effect.phase is Phase.PRECOMMIT:
            branch = snapshot.branches[effect.seq - 1]
            if effect.phase is Phase.PRECOMMIT and _is_local(branch):
                to_precommit.append(work_of(snapshot, branch))
            elif finish_locally and effect.phase is Phase.FINISH and can_finish_locally(branch):
                to_finish.append(work_of(snapshot, branch))
            else:
                to_send.append((effect.phase, branch))
    # Release the row locks before waiting for the broker.
    if to_finish and snapshot.outcome is not None:
        yield DueAction(_databases_of(to_finish), partial(_finish_now, to_finish, snapshot.outcome))
    if (continues := StartContinuation() in effects) or to_send:
        is_retry = not continues and all(branch_requests.is_retry(*each) for each in to_send)
        yield DueAction(
            BROKER_RETRIES if is_retry else BROKER,
            partial(_send, snapshot, to_send, resend=resend, continues=continues),
        )
    if to_precommit:
        yield DueAction(_databases_of(to_precommit), partial(precommit_locally, to_precommit))
    for phase, branch in to_send if snapshot.expired else ():
        # Only this branch's database knows the outcome, and reading it needs no worker.
        if phase is Phase.PREPARE and branch.form is Form.ONE_PHASE and _is_local(branch):
            work = work_of(snapshot, branch)
            yield DueAction(_databases_of([work]), partial(_expire_one_phase, work))


def _databases_of(works: Sequence[BranchWork]) -> str:
    return "database " + ", ".join(sorted({work.using for work in works}))


def _decide_now(snapshot: TransactionSnapshot, effect: Decide) -> bool:
    status = apply_decision(snapshot, effect)
    return status is not None and status.outcome is not None


def _finish_now(works: Sequence[BranchWork], outcome: Outcome) -> bool:
    finish_and_record(works, outcome)
    return False


def _send(
    snapshot: TransactionSnapshot,
    requests: Sequence[tuple[Phase, BranchSnapshot]],
    *,
    resend: bool,
    continues: bool,
) -> bool:
    branch_requests.send(snapshot, requests, resend=resend)
    if continues:
        start_continuation(snapshot.gid)
    return False


def _expire_one_phase(work: BranchWork) -> bool:
    try:
        ballot = one_phase.abort_unless_committed(work, one_phase.DEADLINE_REASON)
    except RETRYABLE as error:
        logger.info("Could not abort %s after its deadline; will retry: %s", work.gid, error)
        return False
    status = record_votes(work.gid, ballot, quorum=None)
    return status is not None and status.decided_now


def apply_decision(snapshot: TransactionSnapshot, effect: Decide) -> TransactionStatus | None:
    """Carry out the engine's `Decide` action: propose its outcome for the transaction.

    Return the transaction's new status. Raises InDoubt if the outcome is stored outside the
    coordinator's database (in an external register) and that store does not respond.
    """
    try:
        return decide(snapshot.gid, effect.outcome, reason=effect.reason)
    except CoordinationError as error:
        if snapshot.register == ROW_REGISTER:
            raise
        raise InDoubt(str(error)) from error


def can_finish_locally(branch: BranchSnapshot) -> bool:
    """Return whether this process can finish the branch with COMMIT or ROLLBACK PREPARED alone."""
    return _is_local(branch) and branch.mode is Mode.XA and branch.form is not Form.FORWARD


def _is_local(branch: BranchSnapshot) -> bool:
    return branch.node == conf.current().node and branch.using in connections


def precommit_locally(works: Sequence[BranchWork]) -> bool:
    """Record in each branch's local database that all votes were yes (the pre-commit of 3PC).

    Return whether any pre-commit row was written.
    """
    gid = works[0].gid
    try:
        seqs = precommit.record(works)
    except InDoubt as error:
        logger.info(
            "Could not pre-commit the branches of %s now; they will be retried: %s", gid, error
        )
        return False
    store().precommitted(gid, seqs, by=identity())
    return True


def work_of(snapshot: TransactionSnapshot, branch: BranchSnapshot) -> BranchWork:
    """Return the input for a step of the branch that needs none of its arguments."""
    return BranchWork(
        gid=snapshot.gid,
        quorum=snapshot.quorum,
        seq=branch.seq,
        participant=branch.participant,
        using=branch.using,
        mode=branch.mode,
        form=branch.form,
        after_commit=branch.after_commit,
    )


def decide(
    gid: str, outcome: Outcome, *, reason: str, force: bool = False, by: str | None = None
) -> TransactionStatus | None:
    """Propose commit or abort, and notify the waiting caller if this call decided the outcome.

    The proposal goes to the transaction's register, the write-once value that holds its outcome.
    Raises StoreUnavailable or OutcomeUnknown if the register does not respond.
    """
    hit("tx.decide.before")
    status = store().decide(gid, outcome, reason=reason, by=by or identity(), force=force)
    if status is not None and status.due is not None:
        status = external_decision.decide(gid, status, reason=reason, by=by or identity())
    hit("tx.decide.after")
    return notify_waiter(gid, status)


def cancel(gid: str, *, reason: str) -> TransactionStatus | None:
    """Abort an undecided transaction, and return its status.

    The abort stays in effect even if the caller's `atomic()` block is rolled back.

    Raises StoreUnavailable (not applied) or OutcomeUnknown.
    """
    using = store().using
    with atomic_blocks.outside_transaction(using):
        try:
            status = decide(gid, Outcome.ABORTED, reason=reason)
        except StatementError as error:
            raise as_store_unavailable(using, f"cancel transaction {gid}", error) from error
        if status is not None and status.decided_now:
            with suppress(
                *RETRYABLE
            ):  # the abort is durable, and the sweeper finishes the branches
                store().clear_retry_times(gid)
                advance(gid)
    return status


def as_store_unavailable(using: str, action: str, error: StatementError) -> StoreUnavailable:
    """Return the public error for a statement that the coordinator's database has refused."""
    return StoreUnavailable(
        f"database {using!r} refused to {action}: {error}", store=using, reason=str(error)
    )


def record_votes(
    gid: str, *ballots: BranchBallot, quorum: QuorumSpec | None
) -> TransactionStatus | None:
    """Record branches' votes in the coordinator's database, and return the transaction's status.

    If the votes decide the outcome, notify the caller that waits for it. In a Paxos commit, the
    votes are first stored in the registers of `quorum`. Raises InDoubt if a register outside the
    coordinator's database does not respond; the votes are then requested again.
    """
    return finish_votes(start_votes(gid, ballots, quorum=quorum))


def start_votes(
    gid: str, ballots: Sequence[BranchBallot], *, quorum: QuorumSpec | None
) -> PendingVote:
    """Send branches' votes to the coordinator's database without waiting for the reply.

    In a Paxos commit, the votes are first stored in the quorum, which does block. Pass the result
    to `finish_votes`; together the two calls equal `record_votes`.
    """
    hit("branch.vote.before")
    try:
        if quorum is not None and quorum.branches:
            ballots = paxos_votes.propose(gid, quorum, ballots)
            hit("tx.register.after")
        return store().start_vote(gid, ballots, by=identity())
    except database.UNREACHABLE:
        raise
    except CoordinationError as error:
        raise InDoubt(str(error)) from error


def finish_votes(votes: PendingVote) -> TransactionStatus | None:
    """Wait until the votes sent by `start_votes` are recorded; return the transaction's status.

    If the votes determine the outcome, and this transaction stores its outcome outside the
    coordinator's database, propose the outcome there. If the transaction is now decided, notify the
    caller that waits for it.
    """
    try:
        status = store().finish_vote(votes)
        if status is not None and status.due is not None:
            reason = status.reason or "every participant voted yes"
            status = external_decision.decide(votes.gid, status, reason=reason, by=identity())
    except database.UNREACHABLE:
        raise
    except CoordinationError as error:
        raise InDoubt(str(error)) from error
    hit("branch.vote.after")
    return notify_waiter(votes.gid, status)


def record_votes_batch(
    ballots: Mapping[str, Sequence[BranchBallot]],
) -> dict[str, TransactionStatus]:
    """Record the votes of several transactions in one commit, and return their statuses by gid.

    Unknown gids are omitted. Callers that wait for a newly decided transaction are notified. Do not
    use this for votes that must be stored in a Paxos quorum. Raises the errors of the coordinator's
    database.
    """
    hit("branch.vote.before")
    statuses = store().vote_many(ballots, by=identity())
    hit("branch.vote.after")
    _notify_waiters(statuses)
    return statuses


def notify_waiter(gid: str, status: TransactionStatus | None) -> TransactionStatus | None:
    """Notify the caller that waits for transaction `gid`, if the outcome was just decided.

    `status` is the result of the operation that may have decided it, and is returned unchanged.
    """
    if status is not None:
        _notify_waiters({gid: status})
    return status


def _notify_waiters(statuses: Mapping[str, TransactionStatus]) -> None:
    """For each newly decided transaction, notify its waiting caller and emit a tracing span."""
    decided = [
        (status.mailbox, gid, Decision(outcome=status.outcome, reason=status.reason))
        for gid, status in statuses.items()
        if status.decided_now and status.outcome is not None
    ]
    process_mailbox().deliver(decided)
    for _, gid, decision in decided:
        spans.record_decision(gid, decision.outcome, decision.reason)


def prepare_branch(work: BranchWork) -> BranchBallot:
    """Prepare one branch and return its vote. Raises BranchBusy, InDoubt or RetryLater.

    If the participant's circuit breaker is open, the vote is an immediate no.
    """
    open_circuit = breakers.check(work)
    if open_circuit is not None:
        return vote_unavailable(work, open_circuit)
    try:
        with breakers.track(work):
            return _prepare_by_mode(work)
    except StoreUnresponsive as error:
        return error.ballot


def vote_unavailable(work: BranchWork, open_circuit: OpenCircuit) -> BranchBallot:
    """Return a no vote for a branch whose circuit breaker is open, without running the branch.

    Raises InDoubt instead if the branch's own commit decides the transaction (a one-phase branch or
    a saga's pivot). An earlier attempt may already have committed such a branch.
    """
    if work.form in (Form.ONE_PHASE, Form.PIVOT):
        raise InDoubt(open_circuit.reason)
    return BranchBallot(
        seq=work.seq, vote=Vote.NO, actual=outcome_if_skipped(work), reason=open_circuit.reason
    )


def outcome_if_skipped(work: BranchWork) -> ActualOutcome | None:
    """Return ABORTED if a branch that this process skips needs no rollback, and otherwise None.

    An XA branch that is skipped on its first attempt has left nothing to roll back. If another
    process prepared that branch meanwhile, the sweeper finds the prepared transaction and rolls it
    back.

    Any other branch must still be rolled back. An earlier attempt may have left work behind, or a
    worker may have run a TCC branch's `reserve`, which only `cancel` undoes.
    """
    first = work.attempt == 1 and work.mode is Mode.XA
    return ActualOutcome.ABORTED if first else None


def _prepare_by_mode(work: BranchWork) -> BranchBallot:
    if work.form is Form.ONE_PHASE and work.remaining_ms <= 0:
        return one_phase.abort_unless_committed(work, one_phase.DEADLINE_REASON)
    try:
        participant = lookup(work.participant)
    except UnknownParticipant as error:
        return _vote_without_code(work, str(error))
    if work.mode is Mode.HTTP:
        return _prepare_service(work)
    if work.seems_to_crash:
        reason = f"abandoned after {ATTEMPTS_MAX} attempts that ended without a vote"
        with suppress(PivotUncertain):
            return abandon_branch(work, participant, reason=reason)
    if work.mode is Mode.SAGA:
        return saga.prepare(work, participant)
    if work.mode is Mode.TCC:
        return tcc.prepare(work, participant)
    if work.form is Form.ONE_PHASE:
        return one_phase.prepare(work, participant)
    return xa.prepare(work, participant)


def _prepare_service(work: BranchWork) -> BranchBallot:
    """Ask one HTTP participant to prepare its branch, and return its vote.

    If the service does not vote, record when the branch will be retried and raise RetryLater.
    """
    (response,) = prepare_services([work])
    if isinstance(response, RetryLater):
        raise response
    return response


def prepare_services(works: Sequence[BranchWork]) -> Iterator[BranchBallot | RetryLater]:
    """Ask several HTTP participants to prepare concurrently, and yield each one's vote.

    For a service that does not vote, record when its branch will be retried and yield the
    RetryLater error instead.
    """
    for work, response in zip(works, http.prepare_all(works), strict=True):
        if isinstance(response, RetryLater):
            record_delay(work, Phase.PREPARE, response)
        yield response


def _vote_without_code(work: BranchWork, reason: str) -> BranchBallot:
    """Return the vote for a participant that is not registered in this process.

    The vote is normally no. It is yes only if another process has already committed the branch and
    that commit decided the transaction, as for a transaction's only branch or a saga's pivot.
    """
    if work.form is Form.ONE_PHASE:
        return one_phase.abort_unless_committed(work, reason)
    if work.form is Form.PIVOT and work.mode is not Mode.XA:
        if not work.using:
            raise InDoubt(reason)
        return tcc.abort_unless_reserved(work, reason, None)
    # An earlier attempt may have been made by a worker that has the code, as during a deployment.
    never_located = not work.using and work.mode is not Mode.HTTP and work.attempt == 1
    actual = ActualOutcome.ABORTED if never_located else None
    return BranchBallot(seq=work.seq, vote=Vote.NO, actual=actual, reason=reason)


def abandon_branch(work: BranchWork, participant: Participant, *, reason: str) -> BranchBallot:
    """Give up on a branch: vote no, unless an earlier attempt prepared or committed its work.

    Raises BranchBusy while an attempt is running, and PivotUncertain.
    """
    if work.mode is not Mode.XA:
        return tcc.abort_unless_reserved(work, reason, participant)
    gid = work.branch_gid
    if witness_rows.is_prepared(work.using, gid):
        return xa.vote_from_prior_state(work, PREPARED)
    if (kind := witness_rows.write_tombstone(work.using, gid)) == witness_rows.TOMBSTONE:
        return BranchBallot(seq=work.seq, vote=Vote.NO, actual=ActualOutcome.ABORTED, reason=reason)
    return xa.vote_from_prior_state(work, kind)


def start_continuation(gid: str) -> None:
    """Send a decided transaction's `then` Celery task, and record that it was sent."""
    try:
        payload, status = store().then_signature(gid), store().status(gid)
    except DecryptionFailed as error:
        logger.warning(
            "Could not send the `then` task of %s; the sweeper will retry: %s", gid, error
        )
        return
    if payload is None or status is None or status.outcome is None:
        return
    argument = dispatch.continuation_argument(gid, status.outcome, status.reason)
    with tracing.use_remote_parent(spans.traceparent_of(gid)):
        accepted = dispatch.send_signature(payload, task_id=f"{gid}-then", result=argument)
    if accepted:
        store().mark_continued(gid, by=identity())
