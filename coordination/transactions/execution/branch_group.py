"""Prepare, vote for and finish the branches of a transaction that run in one process.

Start reading at `commit_inline`, the caller's path. A Celery worker runs the same `BranchGroup`.

1. Sort the branches and split them into *waves*: batches that can be in flight together.
2. For each wave, open a transaction in every database, run the participants one after another, and
   send each PREPARE without waiting, so that the disk flushes overlap.
3. Record all votes in one statement, which also decides the outcome. If a branch in the
   coordinator's database votes last (a *last agent*), that statement is part of its commit.
4. Commit or roll back the prepared branches.

If the process dies at any point, a worker can continue from the coordinator's rows and from the
rows in each participant's database that record how its branch finished.
"""

import logging
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, StatementBatch
from coordination.exceptions import ResultUnavailable
from coordination.failpoints import hit
from coordination.kernel.transaction_ids import QuorumSpec
from coordination.runtime import clock
from coordination.transactions.branches import last_agent, xa
from coordination.transactions.branches.xa_attempt import XaAttempt
from coordination.transactions.core import saga_progress
from coordination.transactions.core.types import (
    SKIPPED_REASON,
    ActualOutcome,
    BranchBallot,
    BranchWork,
    Form,
    Mode,
    Outcome,
    TransactionSnapshot,
    TransactionStatus,
    Vote,
)
from coordination.transactions.errors import (
    RETRYABLE,
    AttemptPostponed,
    BranchBusy,
    InDoubt,
    RetryLater,
    log_level,
)
from coordination.transactions.execution import action_runner, completion
from coordination.transactions.participants import breakers, cancellation
from coordination.transactions.participants.registry import find, lookup
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.pending_begin import PendingBegin

logger = logging.getLogger(__name__)


class InlineResult(NamedTuple):
    """The state of a transaction after the caller's process has run its own branches."""

    status: TransactionStatus | None
    """The transaction's status, or None if workers and the sweeper must continue the
    transaction.
    """
    abort_reason: str = ""
    """Why a branch voted no, if that vote could not be recorded in the coordinator's database."""


def commit_inline(begin: PendingBegin) -> InlineResult:
    """Run the branches of a new transaction that belong to the caller's process.

    Prepare them and record their votes. If the outcome is then decided, commit or roll them back.

    `begin` inserts the transaction's rows. If the insert fails, its error is raised, and this
    process has made no participant's work durable.
    """
    new = begin.new
    works = [new.first_attempt(branch) for branch in new.inline_participants]
    group, abort_reason = BranchGroup(gid=new.gid, works=works, begin=begin), ""
    try:
        group.prepare()
    except RETRYABLE as error:
        if begin.result is None:
            raise
        logger.log(
            log_level(error),
            "Could not run transaction %s in this process; workers will continue it: %s",
            new.gid,
            error,
        )
        if (no_vote := group.no_vote) is not None:
            abort_reason = f"{group.participant_of(no_vote)} voted no: {no_vote.reason}"
    with suppress(*RETRYABLE):  # the outcome is decided, so a worker can finish the rest
        finish(group, finish_locally=False)
    return InlineResult(group.status, abort_reason)


@dataclass(slots=True, kw_only=True)
class BranchGroup:
    """The branches of one transaction that run in this process, and their votes so far."""

    gid: str
    works: list[BranchWork]
    begin: PendingBegin | None = None
    """The in-flight insert of the transaction's rows. None in a worker, where they already
    exist.
    """
    ballots: list[BranchBallot] = field(default_factory=list)
    status: TransactionStatus | None = None
    attempts: list[XaAttempt] = field(default_factory=list)
    """The current attempts to run XA branches. Their Django `atomic()` blocks may still be open."""
    adopted: dict[int, XaAttempt] = field(default_factory=dict)
    """The first attempts, by branch number, for database transactions that are already open."""
    has_nested: bool = False
    """Whether a participant added branches by opening a nested transaction.

    Those branches may still vote no, so no branch may decide the outcome by its own commit.
    """
    started: float = field(default_factory=clock.monotonic)

    def prepare(self, *, record_votes: bool = True) -> None:
        """Run and prepare the group's branches, record their votes, and set `status`.

        With `record_votes=False`, the votes stay in `ballots` for the caller to record. After a
        lost connection the branches are retried once without delay, because a server restart kills
        every connection. Raises a RETRYABLE error if a branch could not vote, after recording the
        other votes.
        """
        try:
            self._try_prepare(record_votes=record_votes)
        except AttemptPostponed:
            raise
        except (InDoubt, *UNREACHABLE):
            if self.status is not None and self.status.outcome is not None:
                return
            self._wait_for_rows()
            if self.begin is not None and self._elapsed_ms >= self.begin.new.deadline_ms:
                raise  # the caller needs its remaining time to abort the transaction
            self.ballots.clear()
            self.status = None
            # A higher attempt number tells each branch that the first try may have left work
            # behind.
            self.works = [replace(work, attempt=work.attempt + 1) for work in self.works]
            self._try_prepare(record_votes=record_votes)

    def _try_prepare(self, *, record_votes: bool) -> None:
        try:
            works: Sequence[BranchWork] = self.works
            self._vote_no_for_unresolved()
            while works and self.status is None and self.no_vote is None:
                self._run_waves(works)
                works = self._claim_nested()
            if self.status is None:
                cancellation.check()
                self._vote_no_for_skipped()
                if record_votes:
                    votes = action_runner.start_votes(self.gid, self.ballots, quorum=self.quorum)
                    self._close_prepared()
                    self.status = action_runner.finish_votes(votes)
        except RETRYABLE:
            for attempt in self.attempts:
                breakers.release_probe(attempt.work)
            self._close_all()
            with suppress(*RETRYABLE):  # recording these votes saves running their branches again
                if self.ballots:
                    self.status = action_runner.record_votes(
                        self.gid, *self.ballots, quorum=self.quorum
                    )
            raise
        finally:
            self._close_all()
            self._remember_results()

    def _vote_no_for_unresolved(self) -> None:
        """Add a no vote for each branch whose arguments refer to an unusable result."""
        self.ballots += [
            BranchBallot(
                seq=work.seq,
                vote=Vote.NO,
                actual=ActualOutcome.ABORTED,
                reason=f"ResultUnavailable: {work.reference_error}",
                returned=work.note_refusal(ResultUnavailable(work.reference_error)),
            )
            for work in self.works
            if work.reference_error
        ]

    def _remember_results(self) -> None:
        # A read-only branch may run twice with two results, of which the recorded one counts.
        durable = {
            ballot.seq: ballot.returned for ballot in self.ballots if ballot.vote is Vote.YES
        }
        for work in self.works:
            work.remember(durable.get(work.seq))

    # Steps 1 and 2: run the branches

    def _run_waves(self, works: Sequence[BranchWork]) -> None:
        """Run the branches in concurrent batches, until one votes no or decides the outcome."""
        for planned in _waves(sorted(works, key=_run_order)):
            self._close_all()  # the previous wave may have used the same databases
            cancellation.check()
            elapsed_ms = self._elapsed_ms
            wave = [work.after_ms(elapsed_ms) for work in planned]
            if self._vote_no_if_circuit_open(wave):
                return
            if _can_overlap(wave[0]):
                self._run_xa_wave(wave)
            elif _is_known_service(wave[0]):
                self._call_services(wave)
            else:
                self._run_one_by_one(wave)
            if self.status is not None or self.no_vote is not None:
                return

    def _vote_no_if_circuit_open(self, wave: Sequence[BranchWork]) -> bool:
        """Vote no, and return True, if a participant in this batch has an open circuit breaker."""
        # `prepare_branch` checks the breakers of the branches that run one by one.
        checked_here = _can_overlap(wave[0]) or _is_known_service(wave[0])
        open_circuit = breakers.check(*wave) if checked_here else None
        if open_circuit is None:
            return False
        self._wait_for_rows()
        work = next(work for work in wave if open_circuit.name in breakers.breaker_names(work))
        self.ballots.append(action_runner.vote_unavailable(work, open_circuit))
        return True

    def _run_xa_wave(self, wave: Sequence[BranchWork]) -> None:
        """Run and prepare a batch of XA branches, each in a different database.

        PREPARE is sent only once the transaction's rows are durable in the coordinator's database.
        """
        self.attempts = [self._next_attempt(work) for work in wave]
        coordinator = store().using
        for attempt in self.attempts:
            if attempt.work.using != coordinator:
                attempt.begin()
                self._send_rows()  # after the first BEGIN, so the first branch starts sooner
        self._send_rows()
        unprepared: list[XaAttempt] = []
        in_flight: list[tuple[XaAttempt, StatementBatch]] = []
        for attempt in self.attempts:
            if attempt.work.using == coordinator:
                # The rows use this connection and must commit before the branch's BEGIN.
                in_flight += self._start_prepares(unprepared)
                attempt.begin()
            attempt.run()
            if attempt.refusal is not None or attempt.error is not None:
                break
            self.has_nested = self.has_nested or attempt.context.joined is not None
            if attempt.can_persist and not self._is_last_agent(attempt):
                unprepared.append(attempt)
            if self.begin is None or self.begin.is_done():
                in_flight += self._start_prepares(unprepared)
        in_flight += self._start_prepares(unprepared)
        database.wait(*(request for _, request in in_flight))
        for attempt, request in in_flight:
            xa.read_prepare_reply(attempt, request)
        self._collect_votes()

    def _next_attempt(self, work: BranchWork) -> XaAttempt:
        if work.seq in self.adopted:
            return self.adopted.pop(work.seq)
        return XaAttempt(work, lookup(work.participant), pending_begin=self.begin)

    def _start_prepares(self, attempts: list[XaAttempt]) -> list[tuple[XaAttempt, StatementBatch]]:
        """Send PREPARE for each XA branch in `attempts`, without waiting for the replies.

        First waits until the transaction's rows are durable in the coordinator's database. Empties
        `attempts`, and returns each attempt with its in-flight statements.
        """
        self._wait_for_rows()
        in_flight = [(attempt, xa.start_prepare(attempt)) for attempt in attempts]
        attempts.clear()
        return in_flight

    def _call_services(self, wave: Sequence[BranchWork]) -> None:
        """Ask a batch of HTTP participants to prepare concurrently, and add their votes to
        `ballots`.

        Raises RetryLater if a service did not vote, unless another branch has already voted no.
        """
        self._wait_for_rows()
        failure: RetryLater | None = None
        for work, response in zip(wave, action_runner.prepare_services(wave), strict=True):
            try:
                with breakers.track(work):
                    if isinstance(response, RetryLater):
                        raise response
            except RetryLater as error:
                failure = error
            else:
                self.ballots.append(response)
        if failure is not None and self.no_vote is None:
            raise failure

    def _run_one_by_one(self, wave: Sequence[BranchWork]) -> None:
        """Prepare branches one after another, and stop at the first no vote.

        This is for branches that cannot run concurrently. It also handles XA branches whose
        deadline has passed, because they must still cast a vote.
        """
        self._wait_for_rows()
        for work in wave:
            self.ballots.append(action_runner.prepare_branch(work))
            self.has_nested = self.has_nested or self.ballots[-1].enlisted is not None
            if self.no_vote is not None:
                return

    def _claim_nested(self) -> list[BranchWork]:
        """Load and return the branches that nested transactions added for this process to run.

        A participant adds such branches by opening a `distributed_transaction` in its own code.
        Loading a branch increments its attempt counter.
        """
        if not self.has_nested or self.no_vote is not None:
            return []
        known = {work.seq for work in self.works}
        seqs = [seq for ballot in self.ballots for seq in ballot.enlisted or () if seq not in known]
        self._close_all()  # the coordinator's rows may be in the same database
        claimed = store().claim(self.gid, seqs) if seqs else []
        # Their remaining time counts from now, but the group's counts from `started`.
        elapsed_ms = self._elapsed_ms
        works = [replace(work.after_ms(-elapsed_ms), local=self.works[0].local) for work in claimed]
        self.works += works
        return [work for work in works if work.vote is None and work.outcome is None]

    # Step 3: vote

    def _collect_votes(self) -> None:
        """Append the vote of each XA branch in `attempts` to `ballots`.

        A branch that votes last (`Form.LAST`) is committed here, and that commit also records all
        the votes. Raises BranchBusy or InDoubt if a branch could not vote.
        """
        failure: BranchBusy | InDoubt | None = None
        for attempt in self.attempts:
            if self._is_last_agent(attempt) and attempt.can_persist:
                if failure is None and self.no_vote is None:
                    with breakers.track(attempt.work):
                        self.status = self._commit_last_agent(attempt)
                else:
                    attempt.close()  # the vote needs this connection, outside any transaction
                    breakers.release_probe(attempt.work)
                if attempt.persisted and attempt.context.signatures:
                    seq = attempt.work.seq
                    self.ballots.append(BranchBallot(seq=seq, vote=Vote.YES, after_commit=True))
                continue
            if not (attempt.ran or attempt.prior_state or attempt.refusal or attempt.error):
                # It was skipped because an earlier branch failed. Its block may be open on the
                # connection that the vote needs.
                attempt.close()
                breakers.release_probe(attempt.work)
                continue
            if not attempt.persisted:
                attempt.close()
            try:
                with breakers.track(attempt.work):
                    self.ballots.append(_vote_of(attempt))
            except (BranchBusy, InDoubt) as error:
                failure = error
        if failure is not None:
            raise failure

    def _commit_last_agent(self, attempt: XaAttempt) -> TransactionStatus | None:
        """Commit the final branch's work, all votes and the outcome in one database transaction.

        This is possible because that branch (the last agent) runs in the coordinator's database. If
        the branch does not commit, the votes are recorded separately. Return the transaction's
        status. Raises InDoubt if the result of the commit is unknown.
        """
        hit("branch.vote.before")
        cancellation.check()
        commit = last_agent.start_commit(attempt, self.ballots)
        self._close_prepared()
        status = last_agent.finish_commit(attempt, commit)
        hit("branch.vote.after")
        if status is not None:
            return action_runner.notify_waiter(self.gid, status)
        return action_runner.record_votes(self.gid, *self.ballots, xa.vote_of(attempt), quorum=None)

    def _vote_no_for_skipped(self) -> None:
        """If a branch has voted no, add a no vote for each branch that has therefore never run."""
        no_vote = self.no_vote
        if no_vote is None:
            return
        voted = {ballot.seq for ballot in self.ballots}
        reason = f"{SKIPPED_REASON}{self.participant_of(no_vote)} had voted no: {no_vote.reason}"
        self.ballots += [
            BranchBallot(
                seq=work.seq,
                vote=Vote.NO,
                actual=action_runner.outcome_if_skipped(work),
                reason=reason,
            )
            for work in self.works
            if work.seq not in voted and not work.may_have_run
        ]

    def snapshot_after_decision(self, before: TransactionSnapshot) -> TransactionSnapshot | None:
        """Return the transaction after this group's votes decided it, or None if it must be read.

        `before` is a snapshot in which only this group's votes are missing.
        """
        is_retry = any(work.attempt > 1 for work in self.works)  # the stored votes may differ
        if self.status is None or not self.status.decided_now or is_retry:
            return None
        voted = {ballot.seq for ballot in self.ballots}
        last_agents = [
            last_agent.committed_by_vote(work, has_signatures=False, returned={})
            for work in self.works
            if work.seq not in voted
        ]
        ballots = [*self.ballots, *last_agents]
        return saga_progress.after_votes(before, ballots, self.status, elapsed_ms=self._elapsed_ms)

    # Step 4: finish

    def branches_to_finish(self, *, finish_locally: bool) -> list[BranchWork]:
        """Return this group's branches that must now commit or roll back.

        In three-phase commit, this first asks all branches to pre-commit once all votes are in.
        """
        status = self.status
        if status is not None and status.outcome is None and status.pending == 0:
            # Three-phase commit: the participants pre-commit before the decision.
            own = [work.seq for work in self.works]
            action_runner.advance(self.gid, skip=own, finish_locally=finish_locally)
            status = self.status = store().status(self.gid)
        if status is None or status.outcome is None or status.ended:
            return []
        voted = {ballot.seq: ballot for ballot in self.ballots}
        unfinished = [
            replace(work, after_commit=True) if voted[work.seq].after_commit else work
            for work in self.works
            if work.seq in voted and voted[work.seq].actual is None
        ]
        if self.no_vote is not None:  # those that were skipped, but may have run before
            unfinished += [work for work in self.works if work.seq not in voted]
        return unfinished

    def finish_others(self, own: Sequence[BranchWork], *, finish_locally: bool) -> None:
        """If this group decided the outcome, request all work that remains apart from `own`."""
        status = self.status
        if status is not None and status.decided_now and status.unfinished > len(own):
            skip = [work.seq for work in own]
            action_runner.advance(self.gid, skip=skip, finish_locally=finish_locally)

    # State

    @property
    def quorum(self) -> QuorumSpec | None:
        """The Paxos registers that hold this transaction's outcome, or None if there are none."""
        return self.works[0].quorum

    @property
    def no_vote(self) -> BranchBallot | None:
        """Return the first no vote, if any."""
        return next((ballot for ballot in self.ballots if ballot.vote is Vote.NO), None)

    def participant_of(self, ballot: BranchBallot) -> str:
        """Return the name of the participant that cast the vote `ballot`."""
        return next(work.participant for work in self.works if work.seq == ballot.seq)

    @property
    def _elapsed_ms(self) -> int:
        return int((clock.monotonic() - self.started) * 1000)

    def _is_last_agent(self, attempt: XaAttempt) -> bool:
        return attempt.work.form is Form.LAST and not self.has_nested

    def _send_rows(self) -> None:
        if self.begin is not None:
            self.begin.send()

    def _wait_for_rows(self) -> None:
        if self.begin is not None:
            self.begin.wait()

    def _close_prepared(self) -> None:
        """Exit Django's `atomic()` block of each branch that is already prepared.

        To save time, this runs while the votes are on their way to the coordinator's database.
        """
        for attempt in self.attempts:
            if attempt.persisted:
                attempt.close()

    def _close_all(self) -> None:
        while self.attempts:
            self.attempts[-1].close()  # pop afterwards, so that it is retried after a signal
            self.attempts.pop()


def finish(*groups: BranchGroup, finish_locally: bool) -> None:
    """Commit or roll back the branches in `groups` whose transactions are decided.

    Workers are asked to finish any other branches of those transactions. With `finish_locally`,
    this process does that itself for the other branches that are prepared on this node.
    """
    own = [(group, group.branches_to_finish(finish_locally=finish_locally)) for group in groups]
    by_outcome: dict[Outcome, list[BranchWork]] = {}
    for group, works in own:
        if works and group.status is not None and group.status.outcome is not None:
            by_outcome.setdefault(group.status.outcome, []).extend(works)
    for outcome, works in by_outcome.items():
        completion.finish_and_record(works, outcome)
    # Messages come last, so that a slow broker does not prolong this process's row locks.
    for group, works in own:
        group.finish_others(works, finish_locally=finish_locally)


def _vote_of(attempt: XaAttempt) -> BranchBallot:
    """Return the attempt's vote, which also records whether a block's messages are in it."""
    ballot = xa.vote_of(attempt)
    return replace(ballot, after_commit=True) if attempt.work.after_commit else ballot


def _run_order(work: BranchWork) -> int:
    """Return the sort key that determines when a branch runs.

    HTTP services go first, so that no database lock is held while they respond. Branches in the
    coordinator's database go after the other databases, because its connection is still busy
    inserting the transaction's rows. A `Form.LAST` branch goes last, because its commit records all
    other votes and the outcome.
    """
    if work.mode is Mode.HTTP:
        return 0
    if work.form is Form.LAST:
        return 3
    return 2 if work.using == store().using else 1


def _waves(works: Sequence[BranchWork]) -> Iterator[list[BranchWork]]:
    """Split branches into batches that can be in flight together.

    A batch holds consecutive HTTP services, XA branches in distinct databases, or one other branch.
    """
    wave: list[BranchWork] = []
    for work in works:
        if wave and not _fits(wave, work):
            yield wave
            wave = []
        wave.append(work)
    if wave:
        yield wave


def _fits(wave: Sequence[BranchWork], work: BranchWork) -> bool:
    if _is_known_service(work):
        return _is_known_service(wave[0])
    database_is_free = all(other.using != work.using for other in wave)
    return database_is_free and _can_overlap(work) and _can_overlap(wave[0])


def _can_overlap(work: BranchWork) -> bool:
    """Return whether the branch's transaction can stay open while other branches run."""
    return (
        work.mode is Mode.XA
        and work.form is not Form.ONE_PHASE
        and work.remaining_ms > 0
        and not work.seems_to_crash
        and find(work.participant) is not None
    )


def _is_known_service(work: BranchWork) -> bool:
    """Return whether the branch is an HTTP service whose URL this process knows."""
    return work.mode is Mode.HTTP and find(work.participant) is not None
