"""Explain what a transaction waits for, who must act, what blocks it and when it is retried.

The dashboard, `concord doctor` and the status task all show this text. `explain()` writes it in the
active language.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import reduce

from django.utils.translation import gettext as _

from coordination.kernel.transaction_ids import QuorumSpec, branch_gid
from coordination.transactions.branches.lock_holders import LockHolder
from coordination.transactions.core.types import (
    BLOCK_PARTICIPANT,
    ROW_REGISTER,
    Form,
    Mode,
    Outcome,
    Phase,
    Vote,
)

NAMED_MAX = 3
UNCONSUMED_MS = 2_000
"""How long a request to a branch may go unanswered before the explanation reports it as a blocker,
for example because no worker consumes the Celery queue.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedSession:
    """A database session that waits for a prepared branch's lock, or behind another that does."""

    pid: int
    waited_s: float
    query: str


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockingBranch:
    """A prepared branch, with its locks and the sessions that it blocks."""

    branch_gid: str
    using: str
    prepared_s: float
    transactions: int
    """How many database transactions have started since the branch was prepared.

    While the branch stays prepared, VACUUM cannot remove the dead rows that they leave.
    """
    locks: int
    tables: tuple[str, ...]
    sessions: tuple[BlockedSession, ...]

    @property
    def sentence(self) -> str:
        """Return one line that describes the prepared branch and what it blocks."""
        tables = f" on {', '.join(self.tables)}" if self.tables else ""
        locks = "1 lock" if self.locks == 1 else f"{self.locks} locks"
        count = len(self.sessions)
        waiting = "1 session waits for it" if count == 1 else f"{count} sessions wait for it"
        if self.sessions:
            waiting += f", the longest for {self.sessions[0].waited_s:.0f} s"
        return (
            f"{self.branch_gid} has been prepared on {self.using} for {self.prepared_s:.0f} s "
            f"and holds {locks}{tables}; {waiting}; its age is {self.transactions} "
            "database transactions"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class BranchProgress:
    """The state of one branch's row. Times are in milliseconds from now, or None if not set."""

    seq: int
    participant: str
    node: str
    using: str
    mode: Mode
    form: Form
    vote: Vote | None = None
    ended: bool = False
    attempts: int = 0
    error: str = ""
    retry_ms: int | None = None
    peer: bool = False
    """Whether the branch runs in another project. That project does not record its attempts in the
    coordinator's database, so `attempts` does not count them.
    """
    lock_holders: tuple[LockHolder, ...] = ()

    @property
    def label(self) -> str:
        """Return the participant's name, with its database if known. A block has only the alias."""
        if not self.using:
            return self.participant
        if self.participant.startswith(BLOCK_PARTICIPANT):
            return self.using
        message = _("{participant} on {database}")
        return message.format(participant=self.participant, database=self.using)


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionProgress:
    """The state of one transaction's rows. Times are in milliseconds, by the database's clock."""

    gid: str
    name: str
    outcome: Outcome | None
    reason: str
    ended: bool
    heuristic: str
    acknowledged: bool
    age_ms: int
    remaining_ms: int
    """Time until the deadline; negative once the deadline has passed."""
    decided_age_ms: int | None
    next_sweep_ms: int | None
    """The time until the sweeper (recovery process) next examines the transaction.

    It is negative if that is overdue, and None if no sweep is scheduled.
    """
    continuation_pending: bool
    """Whether the transaction's `then` Celery task still has to be sent."""
    branches: tuple[BranchProgress, ...]
    register: str = ROW_REGISTER
    quorum: QuorumSpec | None = None
    is_pivot_uncertain: bool = False
    """Whether the deadline has passed, and an external pivot may have taken effect."""
    has_broker: bool = True
    """Without a Celery broker, the sweeper does the workers' part."""

    @property
    def is_plain_block(self) -> bool:
        """Return whether this is the commit of a block that enlisted no participant."""
        return all(branch.participant.startswith(BLOCK_PARTICIPANT) for branch in self.branches)


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """A readable explanation of what a transaction waits for.

    `next` describes the awaited step, and is empty if the transaction waits for nothing.
    """

    gid: str
    stuck: bool
    """Whether the transaction is taking too long and needs an operator's attention."""
    since_ms: int
    """How long the transaction has been waiting for the next step."""
    next: str
    who: str
    blocks: tuple[str, ...]
    retry_ms: int | None
    radius: tuple[BlockingBranch, ...] = ()
    """The transaction's prepared branches, each with its locks and the database sessions it blocks.
    """
    blocked: tuple[BranchProgress, ...] = ()
    """The branches that wait for a database lock."""

    @property
    def causes(self) -> list[str]:
        """Return the waits for locks, then the other `blocks`, as text."""
        waits = [_describe_wait(b, holder) for b in self.blocked for holder in b.lock_holders]
        return [*waits, *self.blocks]

    @property
    def sentence(self) -> str:
        """Return one line that says what the transaction waits for and when it is retried."""
        if not self.next:
            return "Nothing is due."
        when = "" if self.retry_ms is None else f"; next retry in {self.retry_ms / 1000:.0f} s"
        blocks = f": {'; '.join(self.causes)}" if self.causes else ""
        return (
            f"Waiting for {self.since_ms / 1000:.0f} s for {self.next}; handled by "
            f"{self.who}{when}{blocks}."
        )


def explain(progress: TransactionProgress, *, stuck_ms: int, resend_after_ms: int) -> Explanation:
    """Explain what a transaction waits for, and whether it is stuck.

    Args:
        progress: the state of the transaction's rows.
        stuck_ms: a decided transaction is stuck if it is unfinished this long after the decision.
        resend_after_ms: an undecided transaction is stuck once it is this far past its deadline,
            because a sweeper should have decided it by then.
    """
    if progress.ended:
        return _explain_ended(progress)
    if progress.outcome is not None:
        explanation = _explain_decided(progress, stuck_ms=stuck_ms)
    else:
        explanation = _explain_undecided(progress, resend_after_ms=resend_after_ms)
    if blocked := tuple(branch for branch in progress.branches if branch.lock_holders):
        who = _("the owner of {holder}").format(holder=blocked[0].lock_holders[0].label)
        return replace(explanation, who=who, blocked=blocked)
    return explanation


def _describe_wait(branch: BranchProgress, holder: LockHolder) -> str:
    parts = (
        f"{branch.label} waits for a lock of {holder.label}",
        holder.state,
        "" if holder.age_s is None else f"open for {holder.age_s:.0f} s",
        holder.query and f"latest query `{holder.query}`",
        f"to end it, run `{holder.command}`",
    )
    return ", ".join(filter(None, parts))


def _explain_ended(progress: TransactionProgress) -> Explanation:
    due = bool(progress.heuristic) and not progress.acknowledged
    todo = _("its heuristic outcome ({kind}) to be acknowledged")
    return Explanation(
        gid=progress.gid,
        stuck=due,
        since_ms=progress.decided_age_ms or 0,
        next=todo.format(kind=progress.heuristic) if due else "",
        who=_("an operator, after repairing the branches that ended against the outcome")
        if due
        else "",
        blocks=(),
        retry_ms=None,
    )


def _explain_decided(progress: TransactionProgress, *, stuck_ms: int) -> Explanation:
    waiting = [branch for branch in progress.branches if not branch.ended]
    since_ms = progress.decided_age_ms or 0
    if waiting:
        committed = progress.outcome is Outcome.COMMITTED
        action = _("{branches} to be committed") if committed else _("{branches} to be rolled back")
        todo = action.format(branches=_join_names(waiting))
        actor = _actors(progress, waiting, Phase.FINISH)
        blocks = _blockers(progress, waiting, Phase.FINISH, since_ms)
    else:
        todo = _("its continuation to be sent")
        actor = _("a sweeper (concord sweep), through the broker")
        blocks = ()
    return Explanation(
        gid=progress.gid,
        stuck=since_ms >= stuck_ms,
        since_ms=since_ms,
        next=todo,
        who=actor,
        blocks=(*blocks, *_sweeper_warning(progress)),
        retry_ms=_retry_ms(progress, waiting),
    )


def _explain_undecided(progress: TransactionProgress, *, resend_after_ms: int) -> Explanation:
    waiting = [b for b in progress.branches if b.vote is None and b.form is not Form.FORWARD]
    voted_no = any(branch.vote is Vote.NO for branch in progress.branches)
    late_ms = max(0, -progress.remaining_ms)
    decides_alone = len(waiting) == 1 and waiting[0].form in (Form.ONE_PHASE, Form.PIVOT)
    blocks: tuple[str, ...] = ()
    if voted_no or not waiting:
        # Votes decide the row's register at once, but an external register may not respond.
        todo, actor = _("the decision to be recorded"), _("a sweeper (concord sweep)")
        if progress.register != ROW_REGISTER:
            todo = _("its register on {store} to return the outcome").format(
                store=repr(progress.register)
            )
    elif late_ms and not decides_alone:
        todo, actor = _("the abort after its deadline"), _("a sweeper (concord sweep)")
    else:
        action = (
            _("{branches} to report whether it has committed")
            if late_ms
            else _("{branches} to vote")
        )
        todo = action.format(branches=_join_names(waiting))
        actor = _actors(progress, waiting, Phase.PREPARE)
        blocks = _blockers(progress, waiting, Phase.PREPARE, progress.age_ms)
        if progress.is_pivot_uncertain:
            blocks = (*blocks, _describe_uncertain_pivot(progress, waiting[0]))
    return Explanation(
        gid=progress.gid,
        stuck=late_ms > resend_after_ms,
        since_ms=late_ms or progress.age_ms,
        next=todo,
        who=actor,
        blocks=(*blocks, *_sweeper_warning(progress)),
        retry_ms=_retry_ms(progress, waiting),
    )


def _describe_uncertain_pivot(progress: TransactionProgress, pivot: BranchProgress) -> str:
    message = _(
        "{branch} may have taken effect outside its database, so it is repeated until it returns "
        "or votes no. To decide it yourself, look up the key {key} at the service, and then commit "
        "or abort the transaction"
    )
    key = branch_gid(progress.gid, pivot.seq, progress.quorum)
    return message.format(branch=pivot.participant, key=key)


def _join_names(branches: Sequence[BranchProgress]) -> str:
    names = [branch.label for branch in branches[:NAMED_MAX]]
    if len(branches) <= NAMED_MAX:
        return _join(names)
    return _("{first} and {count} more").format(first=_join(names), count=len(branches) - NAMED_MAX)


def _join(names: Sequence[str]) -> str:
    pair = _("{first} and {second}")
    return reduce(lambda first, second: pair.format(first=first, second=second), names)


def _actors(progress: TransactionProgress, branches: Sequence[BranchProgress], phase: Phase) -> str:
    if not progress.has_broker:
        return _("the sweeper of `concord run`")
    queues = sorted({f"{branch.node}.{phase}" for branch in branches})
    swept = phase is Phase.FINISH and all(
        branch.mode is Mode.XA and not branch.peer for branch in branches
    )
    actors = _("a worker of {queues}, or a sweeper") if swept else _("a worker of {queues}")
    return actors.format(queues=_join(queues))


def _blockers(
    progress: TransactionProgress, branches: Sequence[BranchProgress], phase: Phase, since_ms: int
) -> tuple[str, ...]:
    blockers = []
    # A failing or blocked branch holds up those that run after it, however healthy the workers are.
    is_held_up = any(
        branch.lock_holders or (branch.error and branch.mode is Mode.SAGA) for branch in branches
    )
    for branch in branches:
        if branch.lock_holders or (is_held_up and not branch.error):
            continue
        if branch.error:
            blockers.append(f"{branch.label}: {branch.error}")
        elif branch.peer and since_ms > UNCONSUMED_MS:
            message = _("{branch}: no answer from the project {node}")
            blockers.append(message.format(branch=branch.label, node=repr(branch.node)))
        elif branch.attempts == 0 and branch.form is not Form.LAST and since_ms > UNCONSUMED_MS:
            blockers.append(_describe_unstarted(progress, branch, phase))
    return tuple(dict.fromkeys(blockers))


def _describe_unstarted(progress: TransactionProgress, branch: BranchProgress, phase: Phase) -> str:
    if progress.has_broker:
        message = _("{branch}: no worker has received its message; is one consuming {queue}?")
    else:
        message = _("{branch}: no process has started this step; is `concord run` running?")
    return message.format(branch=branch.label, queue=f"{branch.node}.{phase}")


def _sweeper_warning(progress: TransactionProgress) -> tuple[str, ...]:
    if progress.next_sweep_ms is None or progress.next_sweep_ms > -5 * UNCONSUMED_MS:
        return ()
    message = _("the sweep is {seconds} s overdue: is `concord sweep` running?")
    return (message.format(seconds=round(-progress.next_sweep_ms / 1000)),)


def _retry_ms(progress: TransactionProgress, waiting: Sequence[BranchProgress]) -> int | None:
    """Return the milliseconds until the sweeper next retries one of the `waiting` branches.

    Return None if no sweep of the transaction is scheduled.
    """
    if progress.next_sweep_ms is None:
        return None
    due = [branch.retry_ms or 0 for branch in waiting]
    return max(0, progress.next_sweep_ms, min(due, default=0))
