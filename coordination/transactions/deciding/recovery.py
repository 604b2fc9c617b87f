"""Finishes commits from their decisions. Any number of processes may do that at any time."""

import logging
from contextlib import suppress
from dataclasses import dataclass, field, replace

from coordination.failpoints import hit
from coordination.runtime import clock
from coordination.runtime.process_identity import identity
from coordination.transactions.core import deciding
from coordination.transactions.core.deciding import (
    DECIDER_SEQ,
    BranchState,
    CommitMember,
    RecoveryStep,
)
from coordination.transactions.core.late_finishes import Finisher
from coordination.transactions.core.types import Outcome
from coordination.transactions.deciding import finish_notes, records
from coordination.transactions.deciding.records import CommitDetails, Prepared
from coordination.transactions.deciding.sessions import Obstacle, Sessions

logger = logging.getLogger(__name__)

MIN_AGE_S = 0.5
"""A younger branch is left to its caller."""
OVERDUE_S = 2.0
"""How long after the time limit the server has ended a caller's session, at the latest."""
REASON = "its caller was gone before the decision"


@dataclass(slots=True, kw_only=True)
class Progress:
    """How far a commit is."""

    finisher: Finisher = field(default_factory=finish_notes.this_process)
    """Who is recorded for the branches that this attempt finishes."""
    outcome: Outcome | None = None
    """The decision, once it is durable."""
    is_undecided: bool = False
    """Whether the caller's transaction in the decider was still open."""
    states: dict[int, BranchState] = field(default_factory=dict)
    """The branches by their `seq`. The decider is among them only if it has lost its part."""
    finished_now: int = 0
    obstacle: Obstacle | None = None

    def is_finished(self, seq: int) -> bool:
        """Return whether this branch is known to be no longer prepared."""
        return deciding.are_finished([self.states.get(seq, BranchState.UNKNOWN)])


def recover_database(using: str, *, min_age_s: float = MIN_AGE_S) -> int:
    """Finish the abandoned commits with a branch in this database. Return how many branches."""
    finished = 0
    with Sessions() as sessions:
        try:
            branches = records.prepared(sessions, using)
        except Obstacle as obstacle:
            logger.warning("Cannot look for abandoned commits: %s", obstacle)
            return 0
        for branch in branches:
            if branch.age_s >= min_age_s:
                progress = resolve(sessions, branch)
                finished += progress.finished_now
                if progress.obstacle is not None:
                    logger.warning(
                        "Cannot finish commit %s: %s", branch.name.gid, progress.obstacle
                    )
    return finished


def resolve(
    sessions: Sessions,
    branch: Prepared,
    *,
    reason: str = REASON,
    is_needed: bool = False,
    actor: str = "",
) -> Progress:
    """Finish a branch and the others of its commit, unless its caller has yet to decide.

    With `is_needed`, a block cannot go on without the branch's rows. `actor` names an operator.
    """
    name = branch.name
    progress = Progress(finisher=finish_notes.this_process(actor=actor))
    commit = decide(sessions, details_of(branch, reason), progress)
    if progress.outcome is None:
        if progress.obstacle is None and branch.age_s > name.limit_ms / 1000 + OVERDUE_S:
            problem = "has not confirmed the decision, as when a synchronous standby is down"
            progress.obstacle = Obstacle(commit.members[0].alias, problem)
        return progress
    members = branches_of(commit)
    try:
        # The alias in the record may have been changed since.
        own_identity = records.identity_of(sessions, branch.using)
    except Obstacle as obstacle:
        return replace(progress, obstacle=obstacle)
    members[name.seq] = CommitMember(
        alias=branch.using,
        identity=own_identity,
        has_messages=name.has_messages,
        stage=members[name.seq].stage if name.seq in members else 0,
    )
    apply(sessions, name.gid, members, progress, needed=name.seq if is_needed else None)
    if progress.finished_now:
        logger.warning(
            "Commit %s (%s) was still prepared, and is now %s.",
            name.gid,
            commit.name,
            progress.outcome,
        )
    return progress


def details_of(branch: Prepared, reason: str = "") -> CommitDetails:
    """Return as much of a commit as the name of one branch shows."""
    name = branch.name
    decider, *others = map(records.alias_of, name.tags)
    members = [CommitMember(alias=decider, identity=name.decider_identity)]
    members += [CommitMember(alias=alias, identity="") for alias in others]
    return CommitDetails(
        gid=name.gid,
        name=name.label or "atomic",
        members=tuple(members),
        limit_ms=name.limit_ms,
        started_us=clock.time_ns() // 1000 - int(branch.age_s * 1e6),
        by=identity(),
        reason=reason,
    )


def branches_of(commit: CommitDetails) -> dict[int, CommitMember]:
    """Return the members that prepare, by their `seq`."""
    return dict(enumerate(commit.members[1:], start=DECIDER_SEQ + 1))


def decide(sessions: Sessions, commit: CommitDetails, progress: Progress) -> CommitDetails:
    """Put the decision into `progress`, after writing an abort if need be.

    Return the details that are stored with the decision, or else `commit`.
    """
    decider = commit.members[0]
    try:
        reading = records.read(sessions, commit.gid, DECIDER_SEQ, decider)
        if _next_step(reading) is RecoveryStep.WRITE_ABORT:
            applied = _applied_elsewhere(sessions, commit)
            if applied is None:
                hit("tx.decide.before")
                records.write_abort(sessions, commit)
                hit("tx.decide.after")
            reading = records.read(sessions, commit.gid, DECIDER_SEQ, decider)
            if applied is not None and reading.outcome is None:
                progress.states[DECIDER_SEQ] = BranchState.ABSENT
                progress.outcome = Outcome.COMMITTED
                return applied
        match _next_step(reading):
            case RecoveryStep.OBEY:
                progress.outcome = reading.outcome
            case RecoveryStep.FLUSH:
                using = records.using_of(sessions, commit.gid, decider)
                if records.flush(sessions, commit.gid, DECIDER_SEQ, using):
                    progress.outcome = reading.outcome
            case RecoveryStep.WRITE_ABORT:
                progress.is_undecided = True
            case RecoveryStep.REFUSE:
                progress.obstacle = _other_database(commit.gid, decider)
    except Obstacle as obstacle:
        applied = _applied_elsewhere(sessions, commit)
        if applied is None:
            progress.obstacle = obstacle
            return commit
        progress.outcome = Outcome.COMMITTED
        return applied
    if reading.outcome is Outcome.COMMITTED and reading.details is None:
        return replace(commit, members=(decider,))  # it was imported, after all had finished
    return reading.details or commit


def _applied_elsewhere(sessions: Sessions, commit: CommitDetails) -> CommitDetails | None:
    """Return the record of a branch that has committed, which proves what the decision was.

    The decider may be down, or have kept its identity in a restore that took its decision away.
    """
    for seq, member in branches_of(commit).items():
        with suppress(Obstacle):  # a database that is down must not hold up an ordinary abort
            reading = records.read(sessions, commit.gid, seq, member)
            if reading.outcome is Outcome.COMMITTED:
                return reading.details or commit
    return None


def apply(
    sessions: Sessions,
    gid: str,
    members: dict[int, CommitMember],
    progress: Progress,
    *,
    needed: int | None = None,
) -> None:
    """Finish the branches according to `progress.outcome`, and update their states there.

    The branch `needed` may overtake those whose databases are unreachable.
    """
    outcome = progress.outcome
    assert outcome is not None
    states = progress.states
    for seq in members:
        states.setdefault(seq, BranchState.UNKNOWN)

    def rank(seq: int) -> tuple[object, bool]:  # connecting may use up the time
        turn = members[seq].turn if outcome is Outcome.COMMITTED else ()
        return turn, not sessions.is_connected(members[seq].alias)

    for seq in sorted(members, key=rank):
        member = members[seq]
        is_due = deciding.may_finish(
            outcome,
            member,
            branches=[(other, states[number]) for number, other in members.items()],
            may_overtake=seq == needed and _only_outages_precede(sessions, seq, members, progress),
        )
        if is_due and not progress.is_finished(seq):
            try:
                states[seq] = _finish(sessions, gid, seq, member, progress)
            except Obstacle as obstacle:
                progress.obstacle = progress.obstacle or obstacle


def _only_outages_precede(
    sessions: Sessions, seq: int, members: dict[int, CommitMember], progress: Progress
) -> bool:
    return all(
        progress.is_finished(number)
        or sessions.is_unreachable(sessions.aliases.get(other.identity, other.alias))
        for number, other in members.items()
        if other.turn < members[seq].turn
    )


def _finish(
    sessions: Sessions, gid: str, seq: int, member: CommitMember, progress: Progress
) -> BranchState:
    assert progress.outcome is not None
    is_committed = progress.outcome is Outcome.COMMITTED
    using = records.using_of(sessions, gid, member)
    reading = records.read(sessions, gid, seq, member)
    if reading.prepared_as is not None:
        hit("branch.finish.before")
        progress.finished_now += finish_notes.finish(
            sessions, using, reading.prepared_as, progress.outcome, by=progress.finisher
        )
        hit("branch.finish.after")
        reading = records.read(sessions, gid, seq, member)
    if is_committed and reading.state is BranchState.UNKNOWN:
        raise _other_database(gid, member)
    must_flush = reading.state is BranchState.COMMITTED and reading.has_standbys
    if must_flush and not records.flush(sessions, gid, seq, using):
        return BranchState.UNKNOWN
    return reading.state


def _next_step(reading: records.Reading) -> RecoveryStep:
    # Every decision commits synchronously, so it is on the primary's disk once it is visible.
    return deciding.next_recovery_step(
        reading.outcome,
        is_durable=not reading.has_standbys,
        is_named_database=reading.is_named_database,
    )


def _other_database(gid: str, member: CommitMember) -> Obstacle:
    return Obstacle(
        member.alias,
        "is not the database that took part in the commit, but a copy or another one. Point the "
        f"alias at the original, or see `manage.py concord resolve {gid} --explain`",
    )
