"""Check a completed transaction's atomicity against rows read from its participants' databases.

This module does no I/O. A branch that finished contrary to the decided outcome produces exactly one
finding, of the kind `heuristic`. The caller passes `is_visible` to exclude branches whose database
it cannot query, and must count those branches as unverified.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any

from coordination.kernel.transaction_ids import QuorumSpec, branch_gid
from coordination.security.redaction import redact_text
from coordination.transactions.core.types import ActualOutcome, Form, Mode, Outcome, Vote


class AtomicityViolationKind(StrEnum):
    """The atomicity rule that was broken."""

    HEURISTIC = "heuristic"
    """A branch is recorded as having done the opposite of the decided outcome, or its result is
    unknown.
    """
    MISSING_WITNESS = "missing_witness"
    """The transaction committed, but a branch's database lacks the row that the branch commits
    together with its work (the witness row).
    """
    WITNESS_ON_ABORT = "witness_on_abort"
    """The transaction aborted, but a branch committed: its database has the row that the branch
    writes together with its work (the witness row).
    """
    LEFT_PREPARED = "left_prepared"
    """The transaction has ended, but a branch is still prepared and holds its locks."""
    VOTE_MISSING = "vote_missing"
    """The transaction committed without a yes vote from every branch."""
    OUTCOME_MISMATCH = "outcome_mismatch"
    """The coordinator has not recorded how a branch finished, or that record contradicts the
    transaction's outcome (commit or abort).
    """
    CONFIRM_MISSING = "confirm_missing"
    """The transaction committed, but a TCC branch lacks the record of its `reserve` or `confirm`.
    """
    CANCEL_ON_COMMIT = "cancel_on_commit"
    """The transaction committed, but a TCC branch was cancelled or a saga step was compensated."""
    CONFIRM_ON_ABORT = "confirm_on_abort"
    """The transaction aborted, but a TCC branch ran `confirm`."""
    CANCEL_MISSING = "cancel_missing"
    """The transaction aborted, but a TCC branch that ran `reserve` never ran `cancel`."""
    ACTION_MISSING = "action_missing"
    """The saga committed, but there is no record that one of its steps ran its action."""
    COMPENSATION_MISSING = "compensation_missing"
    """The saga aborted, but a step that ran its action was not compensated."""
    DECIDED_AFTER_COMMIT = "decided_after_commit"
    """A branch committed before the outcome was decided."""
    OUTCOME_CHANGED = "outcome_changed"
    """The transaction's event history has no outcome, several outcomes, or an outcome that differs
    from the one in the transaction's row.
    """
    HISTORY_GAP = "history_gap"
    """Some of the transaction's events are missing: their version numbers are not consecutive."""
    ROW_MISSING = "row_missing"
    """The coordinator has lost the row of a transaction or of a branch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CompletedBranch:
    """A branch as it is stored in the coordinator's table."""

    seq: int
    participant: str
    node: str
    using: str
    mode: str
    form: str
    vote: str | None
    actual: str | None
    reason: str
    finished_at: datetime | None


@dataclass(frozen=True, slots=True, kw_only=True)
class EventSummary:
    """A summary of a transaction's events."""

    events: int
    first: int
    last: int
    outcomes: tuple[str, ...]
    branches: int = 0
    """The number of branches that voted or finished."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CompletedTransaction:
    """A transaction as stored in the coordinator's tables. `history` is None if it was not read."""

    gid: str
    outcome: str | None
    heuristic: str
    version: int
    decided_at: datetime | None
    ended_age_s: float
    branches: tuple[CompletedBranch, ...]
    history: EventSummary | None = None
    quorum: QuorumSpec | None = None

    def branch_gid(self, seq: int) -> str:
        return branch_gid(self.gid, seq, self.quorum)


@dataclass(frozen=True, slots=True, kw_only=True)
class BranchEvidence:
    """The rows in the participants' databases that show how each branch finished, by branch gid."""

    witnesses: Mapping[str, str] = field(default_factory=dict)
    """Each branch's witness row, which proves how the branch finished: `W` (committed) or `A`
    (aborted, a tombstone).
    """
    barriers: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """The TCC or saga steps that each branch has recorded in its database (its barrier rows).

    Each inner dict maps a step ("try", "confirm" or "cancel") to the step that inserted its row.
    The two differ when a cancel inserts the "try" row to block a late reserve.
    """
    prepared: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class AtomicityFinding:
    """One atomicity violation in a transaction, and the rows that show it.

    `seq` is the number of the branch concerned, or 0 for the transaction as a whole.
    """

    gid: str
    seq: int
    kind: AtomicityViolationKind
    sentence: str
    evidence: Mapping[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class _BranchCase:
    """The input for checking one branch: its rows, and the evidence from its own database."""

    transaction: CompletedTransaction
    branch: CompletedBranch
    gid: str
    witness: str | None
    barrier: Mapping[str, str]
    prepared: bool

    @property
    def must_have_work(self) -> bool:
        """Whether the branch's database must show its changes if the transaction committed.

        That holds if the branch voted yes, or is a saga step that committed after the decision.
        """
        after_pivot = (
            self.branch.form == Form.FORWARD and self.branch.actual == ActualOutcome.COMMITTED
        )
        return self.branch.vote == Vote.YES or after_pivot

    @property
    def needs_cancel(self) -> bool:
        """Whether a TCC or saga step has taken effect, or may have, and was not undone."""
        may_have_acted = self.barrier.get("try") == "try" or "started" in self.barrier
        return may_have_acted and "cancel" not in self.barrier

    @property
    def label(self) -> str:
        branch = self.branch
        return f"{branch.participant} on {branch.using}" if branch.using else branch.participant


_BrokenRule = tuple[AtomicityViolationKind, str]


def check_atomicity(
    transaction: CompletedTransaction,
    proofs: BranchEvidence,
    *,
    is_visible: Callable[[CompletedBranch], bool] = lambda _branch: True,
) -> tuple[AtomicityFinding, ...]:
    """Return every rule that a completed transaction breaks, as far as the evidence shows.

    Args:
        transaction: the coordinator's rows.
        proofs: the evidence from the databases of its branches.
        is_visible: returns whether `proofs` covers a branch's database.
    """
    findings = list(_check_history(transaction))
    for branch in transaction.branches:
        case = _case(transaction, branch, proofs)
        broken = list(_check_rows(case))
        heuristic = any(kind is AtomicityViolationKind.HEURISTIC for kind, _ in broken)
        if is_visible(branch) and not heuristic:
            broken += _check_evidence(case)
        findings += [_finding(case, kind, summary) for kind, summary in broken]
    return tuple(findings)


def missing_transaction(gid: str, source: str, at: datetime) -> AtomicityFinding:
    """Return the finding for a transaction that has no row, although `source` shows that it ran."""
    return AtomicityFinding(
        gid=gid,
        seq=0,
        kind=AtomicityViolationKind.ROW_MISSING,
        sentence=f"the coordinator has no row for the transaction, but {source} show that it ran",
        evidence={"found_in": source, "written_at": _iso(at)},
    )


def _case(
    transaction: CompletedTransaction, branch: CompletedBranch, proofs: BranchEvidence
) -> _BranchCase:
    gid = transaction.branch_gid(branch.seq)
    return _BranchCase(
        transaction=transaction,
        branch=branch,
        gid=gid,
        witness=proofs.witnesses.get(gid),
        barrier=proofs.barriers.get(gid, {}),
        prepared=gid in proofs.prepared,
    )


def _finding(case: _BranchCase, kind: AtomicityViolationKind, summary: str) -> AtomicityFinding:
    branch, transaction = case.branch, case.transaction
    evidence = {
        "database": branch.using,
        "branch_gid": case.gid,
        "participant": branch.participant,
        "mode": branch.mode,
        "form": branch.form,
        "outcome": transaction.outcome,
        "decided_at": _iso(transaction.decided_at),
        "vote": branch.vote,
        "actual": branch.actual,
        "reason": redact_text(branch.reason),
        "finished_at": _iso(branch.finished_at),
        "witness": case.witness,
        "barrier": dict(case.barrier),
        "prepared": case.prepared,
    }
    return AtomicityFinding(
        gid=transaction.gid, seq=branch.seq, kind=kind, sentence=summary, evidence=evidence
    )


def _check_history(transaction: CompletedTransaction) -> Iterator[AtomicityFinding]:
    history = transaction.history
    if history is None:
        return
    broken: list[_BrokenRule] = []
    gapless = history.first == 1 and history.last == history.events
    if not gapless or history.last < transaction.version:
        summary = (
            f"it has {history.events} events with versions {history.first} to {history.last}, "
            f"but the transaction is at version {transaction.version}"
        )
        broken.append((AtomicityViolationKind.HISTORY_GAP, summary))
    if set(history.outcomes) != {transaction.outcome}:
        recorded = " and ".join(sorted(set(history.outcomes))) or "no outcome"
        summary = f"its events record {recorded}, but its row records {transaction.outcome}"
        broken.append((AtomicityViolationKind.OUTCOME_CHANGED, summary))
    if history.branches > (count := len(transaction.branches)):
        summary = f"its events record {history.branches} branches, but the coordinator has {count}"
        broken.append((AtomicityViolationKind.ROW_MISSING, summary))
    for kind, summary in broken:
        evidence = {
            "decided_at": _iso(transaction.decided_at),
            "outcome": transaction.outcome,
            "version": transaction.version,
            "events": history.events,
            "first_version": history.first,
            "last_version": history.last,
            "outcomes_in_events": list(history.outcomes),
        }
        yield AtomicityFinding(
            gid=transaction.gid, seq=0, kind=kind, sentence=summary, evidence=evidence
        )


def _check_rows(case: _BranchCase) -> Iterator[_BrokenRule]:
    """Yield the atomicity violations that the coordinator's record of one branch shows.

    The branch's vote, result and commit time must agree with the transaction's decision.
    """
    branch, outcome = case.branch, case.transaction.outcome
    committed = outcome == Outcome.COMMITTED
    if branch.actual is not None and ActualOutcome(branch.actual).heuristic:
        yield (
            AtomicityViolationKind.HEURISTIC,
            f"{case.label} ended as {branch.actual}, outcome {outcome}",
        )
        return
    after_pivot = branch.form == Form.FORWARD  # a step after the pivot has no vote
    if committed and not after_pivot and branch.vote not in (Vote.YES, Vote.READ_ONLY):
        yield (
            AtomicityViolationKind.VOTE_MISSING,
            f"committed though {case.label} voted {branch.vote or 'nothing'}",
        )
    if branch.actual not in _allowed(outcome):
        yield (
            AtomicityViolationKind.OUTCOME_MISMATCH,
            f"{case.label} is recorded as {branch.actual or 'unfinished'}, outcome {outcome}",
        )
    if committed and branch.actual == ActualOutcome.COMMITTED and _committed_early(case):
        yield (
            AtomicityViolationKind.DECIDED_AFTER_COMMIT,
            f"{case.label} committed at {_iso(branch.finished_at)}, before it was decided",
        )


def _allowed(outcome: str | None) -> tuple[ActualOutcome, ...]:
    if outcome is None:
        return ()
    return (ActualOutcome.READ_ONLY, ActualOutcome(outcome))


def _committed_early(case: _BranchCase) -> bool:
    if case.branch.form not in (Form.PREPARE, Form.FORWARD):
        return False  # Its commit is the decision, which the register only copies.
    decided_at, finished_at = case.transaction.decided_at, case.branch.finished_at
    return decided_at is None or finished_at is None or finished_at < decided_at


def _check_evidence(case: _BranchCase) -> Iterator[_BrokenRule]:
    """Yield the atomicity violations that one branch's own database shows.

    The branch must no longer be prepared, and must have done what the transaction decided.
    """
    if case.prepared:
        yield (
            AtomicityViolationKind.LEFT_PREPARED,
            (f"{case.label} is still prepared after the transaction ended"),
        )
    committed = case.transaction.outcome == Outcome.COMMITTED
    if case.branch.mode == Mode.SAGA:
        yield from _check_saga_step(case, committed=committed)
    elif case.branch.mode == Mode.TCC:
        yield from _check_tcc_commit(case) if committed else _check_tcc_abort(case)
    elif committed and case.must_have_work and case.witness != "W":
        present = "a tombstone" if case.witness == "A" else "nothing"
        yield (
            AtomicityViolationKind.MISSING_WITNESS,
            f"committed, but {case.label} shows {present} instead of its witness",
        )
    elif not committed and case.witness == "W":
        yield (
            AtomicityViolationKind.WITNESS_ON_ABORT,
            f"not committed, but {case.label} shows the witness of its work",
        )


def _check_tcc_commit(case: _BranchCase) -> Iterator[_BrokenRule]:
    tried = case.barrier.get("try") == "try"
    if case.must_have_work and not (tried and "confirm" in case.barrier):
        present = ", ".join(sorted(case.barrier)) or "nothing"
        yield (
            AtomicityViolationKind.CONFIRM_MISSING,
            f"committed, but {case.label} shows {present} instead of try and confirm",
        )
    if "cancel" in case.barrier:
        yield AtomicityViolationKind.CANCEL_ON_COMMIT, f"committed, but {case.label} was cancelled"


def _check_tcc_abort(case: _BranchCase) -> Iterator[_BrokenRule]:
    if "confirm" in case.barrier:
        yield (
            AtomicityViolationKind.CONFIRM_ON_ABORT,
            f"not committed, but {case.label} was confirmed",
        )
    if case.needs_cancel:
        yield (
            AtomicityViolationKind.CANCEL_MISSING,
            (f"aborted, but the try of {case.label} was not cancelled"),
        )


def _check_saga_step(case: _BranchCase, *, committed: bool) -> Iterator[_BrokenRule]:
    acted = case.barrier.get("try") == "try"
    if not committed and case.needs_cancel:
        yield (
            AtomicityViolationKind.COMPENSATION_MISSING,
            (f"aborted, but the action of {case.label} was not compensated"),
        )
    if committed and case.must_have_work and not acted:
        yield AtomicityViolationKind.ACTION_MISSING, f"committed, but {case.label} shows no action"
    if committed and "cancel" in case.barrier:
        yield (
            AtomicityViolationKind.CANCEL_ON_COMMIT,
            f"committed, but {case.label} was compensated",
        )


def _iso(at: datetime | None) -> str | None:
    return None if at is None else at.isoformat()
