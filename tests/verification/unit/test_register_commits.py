"""Paxos commit and three-phase commit are safe in every state, and finish once faults stop.

The models include lost, late, duplicated and reordered messages, crashes between any two steps,
leaders with stale rows, a deadline at any time, a coordinator that loses unflushed rows (Paxos
commit), and participants that time out. They use the real participant tables, vote counting and
decisions. Registers are atomic, and branches in equal states are interchangeable.
`test_register_commits_in_full.py` checks three branches.
"""

from dataclasses import replace

import pytest

from coordination.transactions.core import state_machines
from coordination.transactions.core.protocols import paxos, three_phase
from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import BranchBallot, Outcome, TransactionSnapshot, Vote
from tests.support.verification.registercheck.paxos import PaxosCommit
from tests.support.verification.registercheck.paxos import Rules as PaxosRules
from tests.support.verification.registercheck.search import search
from tests.support.verification.registercheck.three_phase import Rules as ThreePhaseRules
from tests.support.verification.registercheck.three_phase import ThreePhase


def test_paxos_commit_is_safe_and_terminates() -> None:
    found = search(PaxosCommit(2))
    print(f"\nPaxos commit, 2 branches: {found}")
    assert found.broken is None
    assert found.states > 1_000


@pytest.mark.cases(quick=0)
def test_three_phase_commit_with_a_register_is_safe_and_terminates() -> None:
    found = search(ThreePhase(2))
    print(f"\nthree-phase commit, 2 branches: {found}")
    assert found.broken is None
    assert found.states > 1_000


def yes_before_prepare(local: LocalState, body: Vote) -> tuple[LocalState, Vote]:
    return (local, Vote.YES) if local is LocalState.IDLE else state_machines.prepare(local, body)


def ignores_tombstone(local: LocalState, body: Vote) -> tuple[LocalState, Vote]:
    return state_machines.prepare(LocalState.IDLE if local is LocalState.TOMBSTONE else local, body)


def aborts_itself(local: LocalState, outcome: Outcome) -> tuple[LocalState, object]:
    return state_machines.finish(
        local, Outcome.ABORTED if local is LocalState.PREPARED else outcome
    )


def last_write_wins(held: str | None, proposal: str) -> str:
    return proposal


def ignores_register(ballot: BranchBallot, held: str) -> BranchBallot:
    return ballot


def silence_is_consent(held: object) -> Outcome:
    votes = set(held)  # type: ignore[call-overload]
    return Outcome.ABORTED if paxos.NO in votes else Outcome.COMMITTED


def silence_is_refusal(held: object) -> Outcome:
    votes = set(held)  # type: ignore[call-overload]
    return Outcome.COMMITTED if votes == {paxos.YES} else Outcome.ABORTED


def majority_of_votes(held: object) -> Outcome | None:
    votes = list(held)  # type: ignore[call-overload]
    if votes.count(paxos.YES) > len(votes) // 2:
        return Outcome.COMMITTED
    return paxos.outcome(votes)


PAXOS_MUTANTS = {
    "a vote before what it stands for is prepared": PaxosRules(prepare=yes_before_prepare),
    "a prepare after the tombstone": PaxosRules(prepare=ignores_tombstone),
    "a participant aborts on its own": PaxosRules(finish=aborts_itself),
    "a register that is written twice": PaxosRules(written=last_write_wins),
    "a vote that counts against its register": PaxosRules(counted=ignores_register),
    "a missing vote taken for a yes": PaxosRules(outcome=silence_is_consent),
    "a missing vote taken for a no": PaxosRules(outcome=silence_is_refusal),
    "a majority of votes": PaxosRules(outcome=majority_of_votes),
    "giving up in the row alone": PaxosRules(closes=False),
}


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("name", PAXOS_MUTANTS)
def test_a_defect_in_paxos_commit_is_found(name: str) -> None:
    found = search(PaxosCommit(3 if "majority" in name else 2, PAXOS_MUTANTS[name]))
    print(f"\n{name}: {found}")
    assert found.broken is not None


def commits_on_the_votes(snapshot: TransactionSnapshot) -> tuple[Outcome, str] | None:
    asked = three_phase.decision(snapshot)
    voted = [branch for branch in snapshot.branches if branch.vote is Vote.YES]
    return (Outcome.COMMITTED, "one said yes") if asked is None and voted else asked


def precommits_too_early(snapshot: TransactionSnapshot) -> object:
    yes = tuple(
        replace(branch, vote=Vote.YES) for branch in snapshot.branches if branch.vote is None
    )
    rest = tuple(branch for branch in snapshot.branches if branch.vote is not None)
    return three_phase.to_precommit(replace(snapshot, branches=(*rest, *yes)))


def waits_for_ever(snapshot: TransactionSnapshot) -> tuple[Outcome, str] | None:
    return three_phase.decision(replace(snapshot, expired=False))


THREE_PHASE_MUTANTS = {
    "a vote before what it stands for is prepared": ThreePhaseRules(prepare=yes_before_prepare),
    "a commit before every vote": ThreePhaseRules(decision=commits_on_the_votes),
    "a pre-commit before every vote": ThreePhaseRules(to_precommit=precommits_too_early),  # type: ignore[arg-type]
    "the deadline is ignored": ThreePhaseRules(decision=waits_for_ever),
    "Skeen's timeouts, without the register": ThreePhaseRules(asks=False),
}


@pytest.mark.parametrize("name", THREE_PHASE_MUTANTS)
def test_a_defect_in_three_phase_commit_is_found(name: str) -> None:
    found = search(ThreePhase(2, THREE_PHASE_MUTANTS[name]))
    print(f"\n{name}: {found}")
    assert found.broken is not None


@pytest.mark.parametrize(
    ("vote", "held", "counts"),
    [
        (Vote.YES, "yes", Vote.YES),
        (Vote.YES, "read_only", Vote.YES),
        (Vote.YES, "no", Vote.NO),
        (Vote.READ_ONLY, "read_only", Vote.READ_ONLY),
        (Vote.READ_ONLY, "yes", Vote.YES),
        (Vote.READ_ONLY, "no", Vote.NO),
        (Vote.NO, "no", Vote.NO),
        (Vote.NO, "read_only", Vote.READ_ONLY),
        (Vote.NO, "yes", Vote.YES),
    ],
)
def test_register_value_overrides_the_local_vote(vote: Vote, held: str, counts: Vote) -> None:
    ballot = paxos.reconcile(BranchBallot(seq=1, vote=vote, reason="mine"), held)
    assert ballot.vote is counts
    if vote is Vote.YES and held == "no":
        assert ballot.actual is None
