"""Run the saga steps that belong to this process, and ask Celery workers to run the others.

`core.engine` determines the order. Each process runs or requests only the steps that its own work
has unblocked, so a step is normally requested once. The sweeper resends lost requests.

A two-phase commit also runs here if some of its steps use the results of others.
"""

import logging
import math
from collections.abc import Collection, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field, replace

from coordination import conf
from coordination.exceptions import UnknownParticipant
from coordination.runtime import clock
from coordination.transactions.core import saga_progress
from coordination.transactions.core.engine import Decide, SendPhase, StartContinuation, step
from coordination.transactions.core.types import (
    BranchBallot,
    BranchSnapshot,
    BranchWork,
    Phase,
    TransactionSnapshot,
    TransactionStatus,
)
from coordination.transactions.errors import RETRYABLE, log_level
from coordination.transactions.execution import action_runner, completion
from coordination.transactions.execution.branch_group import BranchGroup
from coordination.transactions.messaging import branch_requests
from coordination.transactions.participants.registry import find, lookup
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.pending_begin import PendingBegin

logger = logging.getLogger(__name__)


def with_local_route(work: BranchWork) -> BranchWork:
    """Return `work` with the database alias and mode that its participant has in this process.

    `work` is returned unchanged if it already names a database, or if the participant is not
    registered here.
    """
    if work.using:
        return work
    try:
        participant = lookup(work.participant)
    except UnknownParticipant:
        return work
    return replace(work, using=participant.using, mode=participant.mode)


@dataclass(slots=True, kw_only=True)
class SagaRunner:
    """Runs the steps of one saga that belong to this process, and asks workers to run the rest."""

    gid: str
    local_seqs: Collection[int] | None = None
    """The numbers of the saga steps to run in this process.

    None means every step of this node whose participant is registered in this process.
    """
    first_attempts: Mapping[int, BranchWork] = field(default_factory=dict)
    """The steps that the caller runs in its own process, by number. Their first attempt needs no
    read from the coordinator's database.
    """
    begin: PendingBegin | None = None
    """The in-flight insert of the saga's rows. None in a worker, where they already exist."""
    derived: TransactionSnapshot | None = None
    """The snapshot for the next round, if it is known without reading the saga's rows."""
    changed: set[int] = field(default_factory=set)
    """The numbers of the saga steps that this process has just run or finished.

    The steps directly before or after them may now be unblocked.
    """
    recheck_all: bool = False
    """Whether the next round checks every saga step for due work, for example after the decision.

    Otherwise it checks only the steps in `changed` and those directly before or after them.
    """
    handled: set[SendPhase] = field(default_factory=set)
    status: TransactionStatus | None = None
    started: float = field(default_factory=clock.monotonic)

    def advance(self) -> TransactionStatus | None:
        """Run the saga's steps until it ends or this process can do no more, and return its
        status.
        """
        while not (self.status and self.status.ended) and self._run_round():
            pass
        if self.status is None or self.status.outcome is None:
            self.status = store().status(self.gid)
        return self.status

    def _run_round(self) -> bool:
        """Run the saga's actions that are due now. Return whether more may have become due."""
        changed, recheck_all = self.changed, self.recheck_all
        self.changed, self.recheck_all = set(), False
        derived, self.derived = self.derived, None
        for snapshot in [derived] if derived else store().snapshots([self.gid]):
            sends: list[SendPhase] = []
            effects = step(snapshot)
            for effect in effects:
                if isinstance(effect, Decide):
                    return self._decide(snapshot, effect)
                if isinstance(effect, SendPhase) and (
                    recheck_all or _is_adjacent(snapshot, effect.seq, changed)
                ):
                    sends.append(effect)
            self._run_or_request(snapshot, [send for send in sends if send not in self.handled])
            if StartContinuation() in effects:
                action_runner.start_continuation(self.gid)
        return self.recheck_all or bool(self.changed)

    def _decide(self, snapshot: TransactionSnapshot, effect: Decide) -> bool:
        self.status = action_runner.apply_decision(snapshot, effect)
        self.recheck_all = self.status is not None and self.status.outcome is not None
        return self.recheck_all

    def _run_or_request(self, snapshot: TransactionSnapshot, sends: Sequence[SendPhase]) -> None:
        """Run the due saga steps that belong to this process, and ask workers to run the others.

        At most `branches_per_message` steps run here; any further ones also go to workers.
        """
        round_started = clock.monotonic()
        self.handled.update(sends)
        due = [(send, snapshot.branches[send.seq - 1]) for send in sends]
        local = [send for send, branch in due if self._is_local(branch)]
        local = local[: conf.current().transactions.branches_per_message]
        others = [(send.phase, branch) for send, branch in due if send not in local]
        if local and local[0].phase is Phase.FINISH:
            # Release the row locks before waiting for the broker.
            self.finish(self._works(snapshot, local))
            if all(branch.finished or branch.seq in self.changed for branch in snapshot.branches):
                self.changed.clear()  # no step is left to unblock
            local = []
        branch_requests.send(snapshot, others, resend=False)
        if local and (ballots := self.prepare(self._works(snapshot, local))) and self.status:
            elapsed_ms = math.ceil((clock.monotonic() - round_started) * 1000)
            self.derived = saga_progress.after_votes(
                snapshot, ballots, self.status, elapsed_ms=elapsed_ms
            )

    def _is_local(self, branch: BranchSnapshot) -> bool:
        if self.local_seqs is not None:
            return branch.seq in self.local_seqs
        return branch.node == conf.current().node and find(branch.participant) is not None

    def _works(self, snapshot: TransactionSnapshot, sends: Sequence[SendPhase]) -> list[BranchWork]:
        """Return the data needed to run the saga steps of `sends`.

        If this process submitted the saga and runs all these steps itself, the data is already in
        memory. Otherwise it is loaded from the database, which counts a new attempt for each step.
        """
        seqs = [send.seq for send in sends]
        if not all(seq in self.first_attempts for seq in seqs):
            return [with_local_route(work) for work in store().claim(self.gid, seqs)]
        elapsed_ms = int((clock.monotonic() - self.started) * 1000)
        return [
            replace(
                work,
                args=deepcopy(work.args),  # the action may change what the compensation needs
                remaining_ms=work.remaining_ms - elapsed_ms,
                outcome=snapshot.outcome,
                form=snapshot.branches[work.seq - 1].form,  # a nested transaction may change it
                after_commit=snapshot.branches[work.seq - 1].after_commit,
            )
            for work in (store().resolve(self.first_attempts[seq]) for seq in seqs)
        ]

    def prepare(self, works: Sequence[BranchWork]) -> Sequence[BranchBallot]:
        """Run the given saga steps, record their votes, and return the recorded votes.

        Steps that have already voted, or whose saga is decided, are skipped. A step that cannot run
        now is left for a retry.
        """
        waiting = [work for work in works if work.vote is None and work.outcome is None]
        if not waiting:
            return ()
        group = BranchGroup(gid=self.gid, works=waiting, begin=self.begin)
        try:
            group.prepare()
        except RETRYABLE as error:
            if self.begin is not None and self.begin.result is None:
                raise
            logger.log(
                log_level(error), "Could not run the steps of %s; will retry: %s", self.gid, error
            )
        if group.has_nested and self.local_seqs is not None:
            self.local_seqs = {*self.local_seqs, *(work.seq for work in group.works)}
        if group.status is None:
            return ()
        self.status = group.status
        self.changed |= {ballot.seq for ballot in group.ballots}
        self.recheck_all = self.recheck_all or group.status.decided_now
        return group.ballots

    def finish(self, works: Sequence[BranchWork]) -> None:
        """Finish the given steps of a decided saga: complete them after a commit, or undo them.

        Steps that have already finished are skipped.
        """
        unfinished = [work for work in works if work.actual is None and work.outcome is not None]
        if unfinished and unfinished[0].outcome is not None:
            results = completion.finish_and_record(unfinished, unfinished[0].outcome)
            self.changed |= {result.seq for result in results}


def _is_adjacent(snapshot: TransactionSnapshot, seq: int, changed: Collection[int]) -> bool:
    """Return whether saga step `seq` is in `changed`, or is a direct neighbour of such a step.

    `changed` holds the steps that this process just ran or finished, which may have unblocked their
    predecessors or successors.
    """
    if seq in changed or any(before in changed for before in snapshot.branches[seq - 1].after):
        return True
    return any(seq in snapshot.branches[other - 1].after for other in changed)
