"""The value types of distributed transactions. Pure: no Django, client library or clock."""

from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, Literal

from coordination.exceptions import DecryptionFailed, ResultUnavailable
from coordination.kernel.transaction_ids import QuorumSpec
from coordination.kernel.transaction_ids import branch_gid as gid_of_branch
from coordination.transactions.core.choices import BLOCK_PARTICIPANT as BLOCK_PARTICIPANT
from coordination.transactions.core.choices import ROW_REGISTER as ROW_REGISTER
from coordination.transactions.core.choices import ActualOutcome as ActualOutcome
from coordination.transactions.core.choices import Form as Form
from coordination.transactions.core.choices import Heuristic as Heuristic
from coordination.transactions.core.choices import Mode as Mode
from coordination.transactions.core.choices import Outcome as Outcome
from coordination.transactions.core.choices import Vote as Vote
from coordination.transactions.core.results import REFERENCES, LocalResults, Returned

SKIPPED_REASON = "not run, because "
"""The prefix of the no-vote reason of a branch that was skipped because another branch voted no.

The SQL function `concord_vote` also checks for this prefix.
"""
DEADLINE_REASON = "the deadline passed before the participant voted"
"""The reason of a no vote that runs no code. An earlier attempt may have run it."""
ATTEMPTS_MAX = 10
"""After this many attempts in a row without a vote or a recorded failure, the participant's code is
assumed to crash its workers, and the branch votes no.
"""
OPERATOR_REASON = "resolved by "
"""The start of the reason for an operator's decision. The operator's name follows."""
SESSION_ARGUMENT = "session"
"""The argument of a block's branch that has the process id of the caller's PostgreSQL session."""


class Phase(StrEnum):
    PREPARE = "prepare"
    PRECOMMIT = "precommit"
    FINISH = "finish"


QUORUM_REGISTER = "paxos"
"""The value of a transaction's `register` (where its commit or abort decision is stored) that
selects the Paxos quorum in COORDINATION["CONSENSUS"].
"""


ProtocolName = Literal["2pc", "3pc", "paxos", "saga"]


class Protocol(StrEnum):
    TWO_PHASE = "2pc"
    THREE_PHASE = "3pc"
    PAXOS = "paxos"
    SAGA = "saga"
    LAST_RESOURCE = "2pc-last"
    """A "2pc" transaction with one branch that cannot prepare (the last resource).

    That branch commits after all others have voted yes, and its commit decides the outcome.
    """

    @property
    def is_ordered(self) -> bool:
        """Return whether this protocol runs the branches in a defined order.

        That is so for a saga, and for two-phase commit with a last resource (a participant that
        cannot be undone, and so runs last and commits first).
        """
        return self in (Protocol.SAGA, Protocol.LAST_RESOURCE)


def quorum_spec(
    protocol: str, register: str, branches: int, period: int | None
) -> QuorumSpec | None:
    """Return which Paxos registers (write-once values) hold the transaction's outcome.

    Return None if the Paxos quorum alone is not enough to finish the transaction. That is always so
    for a saga: the order of its steps and the vote of its deciding step (the pivot) are only in the
    coordinator's database.
    """
    if register != QUORUM_REGISTER or period is None or protocol == Protocol.SAGA:
        return None
    return QuorumSpec(branches=branches if protocol == Protocol.PAXOS else 0, period=period)


@dataclass(frozen=True, slots=True, kw_only=True)
class NewBranch:
    """One participant call (a branch) that the caller added to a transaction, not yet stored."""

    seq: int
    participant: str
    node: str
    using: str
    mode: Mode
    form: Form
    inline: bool
    args: dict[str, Any] = field(repr=False)
    after: tuple[int, ...] = ()
    """In a saga, the numbers of the branches that this one comes after."""
    commits_late: bool = False
    """Whether `atomic()` names this database of a block, or it has messages. See `block_order`."""

    @property
    def is_of_block(self) -> bool:
        return self.participant.startswith(BLOCK_PARTICIPANT)


@dataclass(frozen=True, slots=True, kw_only=True)
class NewTransaction:
    """A new transaction with its branches, as `CoordinatorStore.begin` stores it in one statement.

    Durations are in milliseconds.
    """

    gid: str
    name: str
    protocol: Protocol
    node: str
    key: str | None
    digest: str
    deadline_ms: int
    resend_after_ms: int
    mailbox: str
    then_signature: dict[str, Any] | None = field(repr=False)
    branches: tuple[NewBranch, ...]
    by: str
    register: str = ROW_REGISTER
    period: int | None = None
    """The retention day of the transaction's outcome, in days since 1970.

    It applies only if the outcome is stored outside the coordinator's database, for example in the
    Paxos quorum. Outcomes there are grouped by day, and deleted one whole day at a time.
    """
    local: LocalResults = field(default_factory=LocalResults, repr=False, compare=False)

    @property
    def has_references(self) -> bool:
        """Return whether any branch uses the result of another."""
        return any(REFERENCES in branch.args for branch in self.branches)

    @property
    def quorum(self) -> QuorumSpec | None:
        return quorum_spec(self.protocol, self.register, len(self.branches), self.period)

    @property
    def inline_participants(self) -> list[NewBranch]:
        """Return the branches whose participants run in the caller's process."""
        return [branch for branch in self.branches if branch.inline and not branch.is_of_block]

    def is_prepared_locally(self, branch: NewBranch) -> bool:
        """Return whether the branch waits for the outcome in one of the caller's databases."""
        is_local = branch.node == self.node and bool(branch.using)
        return is_local and branch.mode is Mode.XA and branch.form in (Form.PREPARE, Form.PIVOT)

    def first_attempt(self, branch: NewBranch) -> BranchWork:
        """Return the `BranchWork` for a branch's first attempt, without reading the database."""
        return BranchWork(
            gid=self.gid,
            seq=branch.seq,
            participant=branch.participant,
            using=branch.using,
            mode=branch.mode,
            form=branch.form,
            args=branch.args,
            remaining_ms=self.deadline_ms,
            protocol=self.protocol,
            after_commit=branch.commits_late,
            quorum=self.quorum,
            local=self.local,
            has_row=True,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class BranchSnapshot:
    """The state of one branch (one participant's part of a transaction), as read from its row.

    `engine.step` uses it to decide what the transaction does next.
    """

    seq: int
    participant: str
    node: str
    using: str
    mode: Mode
    form: Form
    vote: Vote | None = None
    actual: ActualOutcome | None = None
    after_commit: bool = False
    precommitted: bool = False
    after: tuple[int, ...] = ()
    due: bool = True
    begun: bool = True
    """Whether a worker has started an attempt to run the branch, or has reported an error for
    it.
    """
    has_failed: bool = False
    """Whether an attempt at the branch's current phase has failed, and set the time of a retry."""

    @property
    def finished(self) -> bool:
        return self.actual is not None

    @property
    def is_of_block(self) -> bool:
        return self.participant.startswith(BLOCK_PARTICIPANT)


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionSnapshot:
    """One transaction as read from its rows. Times come from the database's clock."""

    gid: str
    protocol: Protocol
    outcome: Outcome | None
    expired: bool
    ended: bool
    continue_due: bool
    branches: tuple[BranchSnapshot, ...]
    deadline_ms: int = 0
    remaining_ms: int = 0
    node: str = ""
    register: str = ROW_REGISTER
    period: int | None = None

    @property
    def quorum(self) -> QuorumSpec | None:
        return quorum_spec(self.protocol, self.register, len(self.branches), self.period)


@dataclass(frozen=True, slots=True, kw_only=True)
class BranchBallot:
    """A branch's vote on whether its transaction may commit, for the coordinator to record.

    If the branch needs no later commit or rollback, `actual` says how it finished.
    """

    seq: int
    vote: Vote
    actual: ActualOutcome | None = None
    reason: str = ""
    after_commit: bool = False
    enlisted: tuple[int, ...] | None = None
    """The numbers of the branches that the participant added by opening a nested transaction.

    Only the branches that run in the participant's process are listed. None if this attempt added
    no branches.
    """
    returned: Returned | None = field(default=None, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class BranchResult:
    """Whether a branch really committed or rolled back, for the coordinator to record.

    It is recorded after the transaction's outcome has been decided.
    """

    seq: int
    actual: ActualOutcome
    reason: str = ""
    returned: Returned | None = field(default=None, repr=False, compare=False)
    """The participant's result, in case no vote has carried it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionStatus:
    """A transaction's state, as returned by an operation on the coordinator's database.

    It includes the outcome, if any, and how many branches have not voted (`pending`) or not
    finished (`unfinished`).
    """

    outcome: Outcome | None
    reason: str = ""
    decided_now: bool = False
    mailbox: str = ""
    pending: int = 0
    unfinished: int = 0
    ended: bool = False
    register: str = ROW_REGISTER
    period: int | None = None
    quorum: QuorumSpec | None = None
    due: Outcome | None = None
    """The outcome (commit or abort) that the caller must now try to write to the deciding store.

    It is set only for a transaction whose outcome is stored outside the coordinator's database, for
    example in the Paxos quorum.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class BeginResult:
    """The result of storing a transaction with `CoordinatorStore.begin`.

    `created` is False if the transaction already existed. The other fields then describe the stored
    transaction.
    """

    created: bool
    digest: str
    outcome: Outcome | None = None
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class BranchWork:
    """The input for one attempt to run a branch (one participant's part of a transaction).

    `remaining_ms` is the time until the transaction's deadline, and may be zero or negative.
    """

    gid: str
    seq: int
    participant: str
    using: str
    mode: Mode
    form: Form
    args: dict[str, Any] = field(default_factory=dict, repr=False)
    decryption_error: str = ""
    """Why the stored arguments cannot be decrypted. `args` is then empty."""
    remaining_ms: int = 0
    attempt: int = 1
    postponed_attempts: int = 0
    """The count of attempts at the last recorded failure. It is read only above `ATTEMPTS_MAX`."""
    was_swept: bool = False
    """Whether the sweeper has resumed the transaction, for example after its caller died."""
    protocol: Protocol = Protocol.TWO_PHASE
    outcome: Outcome | None = None
    vote: Vote | None = None
    actual: ActualOutcome | None = None
    after_commit: bool = False
    quorum: QuorumSpec | None = None
    has_row: bool = False
    """Whether the branch is in this project's coordinator tables."""
    has_references: bool = False
    """Whether any branch of a claimed transaction uses the result of another."""
    is_in_block: bool = False
    """Whether a claimed transaction is that of a block, whose branches commit in stages."""
    reference_error: str = ""
    """Why a result in the arguments is unusable. No process can then have run the branch."""
    returned: Returned | None = field(default=None, repr=False)
    """The recorded result of a claimed HTTP branch."""
    local: LocalResults | None = field(default=None, repr=False, compare=False)
    """Set in the process of the transaction's caller."""

    @property
    def is_of_block(self) -> bool:
        return self.participant.startswith(BLOCK_PARTICIPANT)

    @property
    def branch_gid(self) -> str:
        return gid_of_branch(self.gid, self.seq, self.quorum)

    @property
    def seems_to_crash(self) -> bool:
        """Return whether too many attempts in a row have ended without a trace."""
        return self.attempt - self.postponed_attempts > ATTEMPTS_MAX

    @property
    def may_have_run(self) -> bool:
        """Return whether an earlier attempt may have run. Those of a caller are not counted."""
        return self.attempt > 1 or self.was_swept

    def require_args(self) -> dict[str, Any]:
        """Return the participant's arguments, or raise DecryptionFailed if decrypting them failed.

        The error is raised here and not when the branch is loaded, so that steps that need no
        arguments, such as COMMIT PREPARED, still work.
        """
        if self.decryption_error:
            raise DecryptionFailed(self.decryption_error)
        if REFERENCES in self.args:
            raise ResultUnavailable(self.reference_error or "a reference was not resolved")
        return self.args

    def remember(self, returned: Returned | None) -> None:
        """Pass the branch's durable result to the caller, if that is this process."""
        if self.local is not None and returned is not None:
            self.local.returned.setdefault(self.seq, returned)

    def note_refusal(self, error: Exception | None) -> Returned | None:
        """Pass the cause of a no vote to a caller in this process, and return its stored form."""
        if self.local is not None:
            self.local.refusals[self.participant] = error
        return None if error is None else {"raised": type(error).__name__}

    def after_ms(self, elapsed_ms: int) -> BranchWork:
        """Return the work with `elapsed_ms` less time until the deadline."""
        return replace(self, remaining_ms=self.remaining_ms - elapsed_ms) if elapsed_ms else self
