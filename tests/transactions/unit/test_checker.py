"""The atomicity checker finds each kind of injected violation, and nothing else."""

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from coordination.transactions.observe.checker import (
    AtomicityViolationKind,
    BranchEvidence,
    CompletedBranch,
    CompletedTransaction,
    EventSummary,
    check_atomicity,
)
from tests.support.transactions.transaction_histories import GID, START

ONE, TWO = f"cc:{GID}:1", f"cc:{GID}:2"


def branch(seq: int, **changes: Any) -> CompletedBranch:
    return replace(
        CompletedBranch(
            seq=seq,
            participant=f"bank.p{seq}",
            node="bank",
            using="bank_a",
            mode="xa",
            form="prepare",
            vote="yes",
            actual="committed",
            reason="",
            finished_at=START + timedelta(milliseconds=1),
        ),
        **changes,
    )


def transaction(outcome: str, *branches: CompletedBranch, **changes: Any) -> CompletedTransaction:
    return replace(
        CompletedTransaction(
            gid=GID,
            outcome=outcome,
            heuristic="",
            version=7,
            decided_at=START,
            ended_age_s=1.0,
            branches=branches,
            history=EventSummary(events=7, first=1, last=7, outcomes=(outcome, outcome)),
        ),
        **changes,
    )


BOTH = BranchEvidence(witnesses={ONE: "W", TWO: "W"})
COMMITTED = transaction("committed", branch(1), branch(2))
UNDONE = branch(1, actual="aborted"), branch(2, actual="aborted", vote="no", reason="broke")
ABORTED = transaction("aborted", *UNDONE)

TCC = branch(2, mode="tcc")
TCC_COMMITTED = transaction("committed", branch(1), TCC)
TCC_UNDONE = transaction("aborted", UNDONE[0], branch(2, mode="tcc", actual="aborted"))
CONFIRMED = {"try": "try", "confirm": "confirm"}
CANCELLED = {"try": "try", "cancel": "cancel"}

STEP = branch(1, mode="saga")
DONE = {"try": "try"}
STEPS_COMMITTED = transaction("committed", STEP, branch(2))
STEPS_UNDONE = transaction(
    "aborted",
    branch(1, mode="saga", actual="aborted"),
    branch(2, mode="saga", actual="aborted", vote=None, reason="never asked for"),
)

SOUND: dict[str, tuple[CompletedTransaction, BranchEvidence]] = {
    "both committed": (COMMITTED, BOTH),
    "one read only": (
        transaction("committed", branch(1), branch(2, vote="read_only", actual="read_only")),
        BranchEvidence(witnesses={ONE: "W"}),
    ),
    "aborted with a tombstone": (ABORTED, BranchEvidence(witnesses={ONE: "A"})),
    "aborted without a trace": (ABORTED, BranchEvidence()),
    "confirmed": (TCC_COMMITTED, BranchEvidence(witnesses={ONE: "W"}, barriers={TWO: CONFIRMED})),
    "cancelled": (TCC_UNDONE, BranchEvidence(barriers={TWO: CANCELLED})),
    "cancelled before it was tried": (
        TCC_UNDONE,
        BranchEvidence(barriers={TWO: {"try": "cancel"}}),
    ),
    "last agent, committed with the decision": (
        transaction(
            "committed",
            branch(1),
            branch(2, form="last", finished_at=START - timedelta(microseconds=30)),
        ),
        BOTH,
    ),
    "steps done, one of them behind the pivot": (
        transaction("committed", STEP, branch(2, mode="saga", form="forward", vote=None)),
        BranchEvidence(barriers={ONE: DONE, TWO: DONE}),
    ),
    "a prepared branch behind the pivot": (
        transaction("committed", STEP, branch(2, form="forward", vote=None)),
        BranchEvidence(barriers={ONE: DONE}, witnesses={TWO: "W"}),
    ),
    "one step compensated, the next never asked": (
        STEPS_UNDONE,
        BranchEvidence(barriers={ONE: CANCELLED}),
    ),
    "another branch of the cluster is prepared": (
        COMMITTED,
        replace(BOTH, prepared=frozenset({"cc:bank-key-0:1"})),
    ),
}


@pytest.mark.parametrize("case", SOUND)
def test_an_atomic_transaction_gives_no_finding(case: str):
    assert check_atomicity(*SOUND[case]) == ()


Plant = Callable[[], tuple[CompletedTransaction, BranchEvidence]]

PLANTED: dict[AtomicityViolationKind, Plant] = {
    AtomicityViolationKind.HEURISTIC: lambda: (
        transaction(
            "committed",
            branch(1),
            branch(2, actual="heuristic_rollback", reason="somebody rolled it back"),
            heuristic="mixed",
        ),
        BranchEvidence(witnesses={ONE: "W"}),
    ),
    AtomicityViolationKind.MISSING_WITNESS: lambda: (
        COMMITTED,
        BranchEvidence(witnesses={ONE: "W"}),
    ),
    AtomicityViolationKind.WITNESS_ON_ABORT: lambda: (
        ABORTED,
        BranchEvidence(witnesses={ONE: "W"}),
    ),
    AtomicityViolationKind.LEFT_PREPARED: lambda: (
        ABORTED,
        BranchEvidence(prepared=frozenset({ONE})),
    ),
    AtomicityViolationKind.VOTE_MISSING: lambda: (
        transaction("committed", branch(1), branch(2, vote=None)),
        BOTH,
    ),
    AtomicityViolationKind.OUTCOME_MISMATCH: lambda: (
        transaction("committed", branch(1), branch(2, actual="aborted")),
        BOTH,
    ),
    AtomicityViolationKind.CONFIRM_MISSING: lambda: (
        TCC_COMMITTED,
        BranchEvidence(witnesses={ONE: "W"}, barriers={TWO: {"try": "try"}}),
    ),
    AtomicityViolationKind.CANCEL_ON_COMMIT: lambda: (
        TCC_COMMITTED,
        BranchEvidence(witnesses={ONE: "W"}, barriers={TWO: CONFIRMED | CANCELLED}),
    ),
    AtomicityViolationKind.CONFIRM_ON_ABORT: lambda: (
        TCC_UNDONE,
        BranchEvidence(barriers={TWO: CANCELLED | CONFIRMED}),
    ),
    AtomicityViolationKind.CANCEL_MISSING: lambda: (
        TCC_UNDONE,
        BranchEvidence(barriers={TWO: {"try": "try"}}),
    ),
    AtomicityViolationKind.ACTION_MISSING: lambda: (
        STEPS_COMMITTED,
        BranchEvidence(witnesses={TWO: "W"}),
    ),
    AtomicityViolationKind.COMPENSATION_MISSING: lambda: (
        STEPS_UNDONE,
        BranchEvidence(barriers={ONE: CANCELLED, TWO: DONE}),
    ),
    AtomicityViolationKind.DECIDED_AFTER_COMMIT: lambda: (
        transaction(
            "committed", branch(1), branch(2, finished_at=START - timedelta(microseconds=1))
        ),
        BOTH,
    ),
    AtomicityViolationKind.OUTCOME_CHANGED: lambda: (
        replace(
            COMMITTED,
            history=EventSummary(events=7, first=1, last=7, outcomes=("aborted", "committed")),
        ),
        BOTH,
    ),
    AtomicityViolationKind.ROW_MISSING: lambda: (
        replace(COMMITTED, history=replace(COMMITTED.history, branches=3)),
        BOTH,
    ),
    AtomicityViolationKind.HISTORY_GAP: lambda: (
        replace(
            COMMITTED,
            history=EventSummary(events=6, first=1, last=7, outcomes=("committed", "committed")),
        ),
        BOTH,
    ),
}


def test_cases_cover_every_kind_of_violation():
    assert set(AtomicityViolationKind) == set(PLANTED)


@pytest.mark.parametrize("kind", PLANTED)
def test_each_planted_violation_is_found_and_nothing_else(kind: AtomicityViolationKind):
    findings = check_atomicity(*PLANTED[kind]())

    assert [kind] == [finding.kind for finding in findings]
    assert findings[0].gid == GID
    assert findings[0].sentence
    assert findings[0].evidence["outcome"] in ("committed", "aborted")


def test_a_finding_carries_the_rows_that_show_it():
    (finding,) = check_atomicity(COMMITTED, BranchEvidence(witnesses={ONE: "W", TWO: "A"}))

    assert finding.seq == 2
    assert finding.sentence == (
        "committed, but bank.p2 on bank_a shows a tombstone instead of its witness"
    )
    assert finding.evidence["database"] == "bank_a"
    assert finding.evidence["branch_gid"] == TWO
    assert finding.evidence["witness"] == "A"
    assert finding.evidence["vote"] == "yes"


def test_unreachable_branch_is_checked_against_the_rows_only():
    unseen = transaction("committed", branch(1), branch(2, node="other"))
    wrong = transaction("committed", branch(1), branch(2, node="other", vote="no"))
    proofs = BranchEvidence(witnesses={ONE: "W"})

    assert check_atomicity(unseen, proofs, is_visible=lambda b: b.node == "bank") == ()
    assert [
        f.kind for f in check_atomicity(wrong, proofs, is_visible=lambda b: b.node == "bank")
    ] == [AtomicityViolationKind.VOTE_MISSING]


def test_ended_transaction_without_an_outcome_is_a_violation():
    kinds = {f.kind for f in check_atomicity(replace(COMMITTED, outcome=None), BOTH)}

    assert AtomicityViolationKind.OUTCOME_MISMATCH in kinds
    assert AtomicityViolationKind.OUTCOME_CHANGED in kinds
